package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var toolWorkloads = []workload{
	{"tool-short", 20_000, "values of 13 bytes, which get prints in each format, without the member's cost", printing(13)},
	{"tool-long", 500, "values of 10 kB, the same", printing(10_000)},
	{"tool-pages", 10_000, "values of 1 kB: lists, sizes, searches, key files, and an undo of three changes", pagedReads},
	{"tool-mixed", 20, "values of 1 MB after 18,000 small keys", mixedSizes},
	{"tool-tree", 20_000, "keys with 11 levels", deepTree},
	{"tool-diff", 800, "objects in one JSON value, each of which changes or moves", valueDiff},
}

// etcdctl runs a command, which has to succeed, and writes its output to the file at path.
func (r *run) etcdctl(m *member, path string, args ...string) {
	output, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	r.check(err)
	defer output.Close()
	args = append([]string{"--endpoints=" + m.url, "--command-timeout=1m"}, args...)
	cmd := exec.CommandContext(r.ctx, filepath.Join(r.programs, "etcdctl"), args...)
	cmd.Stdout = output
	r.succeeds(r.start(cmd))
}

// commands measures each command line as a job. The further arguments are not part of the job's name.
func (r *run) commands(m *member, lines []string, further ...string) {
	for _, line := range lines {
		r.measure(line, func() { r.etcdctl(m, os.DevNull, append(strings.Fields(line), further...)...) })
	}
}

// hasAddedCommands says whether etcdctl has the commands that etcd's lacks.
func (r *run) hasAddedCommands() bool {
	return exec.CommandContext(r.ctx, filepath.Join(r.programs, "etcdctl"), "du", "--help").Run() == nil
}

func revisionFlag(revision int64) string { return fmt.Sprint("--rev=", revision) }

func printing(size int) func(*run) {
	return func(r *run) {
		m, c := r.single()
		r.fill(c, r.n, size)
		m.uncounted.Store(true)
		r.commands(m, []string{
			"get", "get --hex", "get -w json", "get -w json --keys-only", "get -w fields", "get -w protobuf",
		}, "/k/", "--prefix")
		if r.hasAddedCommands() {
			r.commands(m, []string{"get -w yaml"}, "/k/", "--prefix")
		}
		r.commands(m, []string{"del -w json --prev-kv"}, "/k/", "--prefix")
	}
}

func pagedReads(r *run) {
	if !r.hasAddedCommands() {
		return
	}
	m, c := r.single()
	revision := r.fill(c, r.n, 1000)
	r.commands(m, []string{"ls", "ls -l -w json", "ls --contains=nowhere", "du", "export"}, "/k/")

	file := filepath.Join(r.dir, "keys.yaml")
	r.etcdctl(m, file, "export", "/k/")
	for _, i := range []int{0, r.n / 2, r.n - 1} {
		r.ok(c.Put(r.ctx, key(i), "changed"))
	}
	r.commands(m, []string{"diff", "undo --dry-run"}, "/k/", "--prefix", revisionFlag(revision))
	r.commands(m, []string{"history --limit=5"}, "/k/", "--prefix")
	r.commands(m, []string{"apply --dry-run"}, file)
}

func mixedSizes(r *run) {
	if !r.hasAddedCommands() {
		return
	}
	const small = 18_000
	m, c := r.single()
	revision := r.fill(c, small, 200)
	r.each(r.n, 1, func(i int) { r.ok(c.Put(r.ctx, key(small+i), noise(i, 1_000_000))) })
	r.commands(m, []string{"du", "ls -l"}, "/k/")
	r.commands(m, []string{"diff --keys-only", "undo --dry-run"}, "/k/", "--prefix", revisionFlag(revision))
}

func deepTree(r *run) {
	if !r.hasAddedCommands() {
		return
	}
	m, c := r.single()
	r.batches(c, r.n, 128, func(i int) clientv3.Op {
		digits := strings.Split(fmt.Sprintf("%07d", scatter(i, 10_000_000)), "")
		return clientv3.OpPut("/k/"+strings.Join(digits, "/")+"/a/b/c/name", "")
	})
	m.uncounted.Store(true)
	r.commands(m, []string{"tree", "tree -w json", "du --depth=8"}, "/k/")
}

func valueDiff(r *run) {
	if !r.hasAddedCommands() {
		return
	}
	m, c := r.single()
	m.uncounted.Store(true)
	put := func(object func(i int) (id, seen int)) int64 {
		var objects []string
		for i := range r.n {
			id, seen := object(i)
			objects = append(objects, fmt.Sprintf(`{"id":%d,"ready":true,"seen":%d}`, id, 7*id+seen))
		}
		response, err := c.Put(r.ctx, "list", "["+strings.Join(objects, ",")+"]")
		r.check(err)
		return response.Header.Revision
	}
	first := revisionFlag(put(func(i int) (int, int) { return i, 0 }))
	put(func(i int) (int, int) { return i, 1 })
	r.measure("diff of changed fields", func() { r.etcdctl(m, os.DevNull, "diff", "list", first) })
	put(func(i int) (int, int) { return scatter(i, r.n), 0 })
	r.measure("diff of moved objects", func() { r.etcdctl(m, os.DevNull, "diff", "list", first) })
}
