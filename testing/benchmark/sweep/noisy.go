package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The faulty client is a process of its own, so that its garbage does not delay the quiet client.
const (
	faultyCommand = "faulty-client"
	faultyUser    = "faulty"
	faultyAddress = "127.0.0.222"
	noisyKeys     = 10_000
	noisyTime     = 4 * time.Second
)

// A fault is one step of a loop.
type fault struct {
	name, about string
	step        func(context.Context, *clientv3.Client) error
}

var megabyte = noise(0, 1e6)

func errorOf(_ any, err error) error { return err }

func largePut(ctx context.Context, c *clientv3.Client) error {
	return errorOf(c.Put(ctx, "/large", megabyte))
}

var faults = []fault{
	{"none", "do nothing, as a baseline", func(ctx context.Context, _ *clientv3.Client) error {
		time.Sleep(time.Hour)
		return nil
	}},
	{"lists", "list 10 MB", func(ctx context.Context, c *clientv3.Client) error {
		return errorOf(c.Get(ctx, "/k/", prefix))
	}},
	{"sorts", "ask for the newest of 10,000 keys", func(ctx context.Context, c *clientv3.Client) error {
		return errorOf(c.Get(ctx, "/k/", clientv3.WithLastCreate()...))
	}},
	{"filters", "poll 10,000 keys for changes", func(ctx context.Context, c *clientv3.Client) error {
		return errorOf(c.Get(ctx, "/k/", prefix, clientv3.WithMinModRev(1e9)))
	}},
	{"txns", "list 10 MB in a transaction that writes", func(ctx context.Context, c *clientv3.Client) error {
		return errorOf(c.Txn(ctx).Then(clientv3.OpPut("/seen", ""), clientv3.OpGet("/k/", prefix)).Commit())
	}},
	{"writes", "put 1 MB", largePut},
	{"watches", "watch 10 MB from revision 1", func(ctx context.Context, c *clientv3.Client) error {
		watcher, got := clientv3.NewWatcher(c), 0
		defer watcher.Close()
		for response := range watcher.Watch(ctx, "/k/", prefix, clientv3.WithRev(1)) {
			if got += len(response.Events); got >= noisyKeys || response.Err() != nil {
				return response.Err()
			}
		}
		return fmt.Errorf("the watch has ended")
	}},
	{"logins", "log in", func(ctx context.Context, c *clientv3.Client) error {
		return errorOf(c.Authenticate(ctx, faultyUser, password))
	}},
	{"quota", "put 1 MB, with a quota of 40 MB", largePut},
}

func noisyWorkloads() (all []workload) {
	for _, f := range faults {
		all = append(all, workload{"noisy-" + f.name, 4, "faulty callers that " + f.about, func(r *run) { noisy(r, f.name) }})
	}
	return append(all, workload{"noisy-crowd", 6, "quiet clients, among which the operator looks for one that lists", crowd})
}

// faultyMain takes a fault, a URL and a number of callers. It prints + for each success, and - for each error.
func faultyMain(args []string) {
	f := faults[slices.IndexFunc(faults, func(f fault) bool { return f.name == args[0] })]
	callers, _ := strconv.Atoi(args[2])
	r := &run{ctx: context.Background(), fail: func(err error) { fmt.Println(err); os.Exit(1) }}
	c := r.connect(args[1], clientv3.Config{Username: faultyUser, Password: password, DialOptions: from(faultyAddress)})
	fmt.Println("ready")
	r.each(callers, callers, func(int) {
		for {
			if f.step(r.ctx, c) == nil {
				fmt.Print("+")
			} else {
				fmt.Print("-")
				time.Sleep(100 * time.Millisecond)
			}
		}
	})
}

func noisy(r *run, fault string) {
	var flags []string
	if fault != "logins" {
		// clientv3 logs in for each new stream, which would hide the other costs.
		flags = append(flags, "--bcrypt-cost=4")
	}
	if fault == "quota" {
		flags = append(flags, "--quota-backend-bytes=40000000")
	}
	m, c := r.single(flags...)
	r.fill(c, noisyKeys, 1000)
	r.enableAuth(c, "quiet", faultyUser)
	root, quiet := r.login(m, "root"), r.login(m, "quiet")
	self, err := os.Executable()
	r.check(err)

	// Each job has a new faulty client, so that the member is idle between the jobs.
	job := func(name string, duration time.Duration, intervene, look func()) {
		r.measure(name, func() {
			lease := r.grant(quiet, 10)
			r.ok(quiet.KeepAlive(r.ctx, lease))
			faulty := r.spawnPath(self, faultyCommand, fault, m.url, strconv.Itoa(r.n))
			faulty.uncounted.Store(true)
			defer faulty.stop(os.Kill)
			r.until(func() bool { return faulty.output() != "" })
			intervene()
			before := len(faulty.output())
			r.beQuiet(quiet, lease, duration)
			steps := faulty.output()[before:]
			r.note("loop %d done and %d refused", strings.Count(steps, "+"), strings.Count(steps, "-"))
			look()
		})
	}
	job("loop", noisyTime, func() {}, func() { r.lookForCulprit(m) })
	if slices.Contains([]string{"lists", "writes", "logins"}, fault) {
		job("role revoked", noisyTime/2, func() { r.ok(root.UserRevokeRole(r.ctx, faultyUser, faultyUser)) }, func() {})
		job("user deleted", noisyTime/2, func() { r.ok(root.UserDelete(r.ctx, faultyUser)) }, func() {})
	}
}

// beQuiet sends a transaction every 50 ms and waits for its event. Twice a second, it renews its lease and lists 1 MB.
func (r *run) beQuiet(c *clientv3.Client, lease clientv3.LeaseID, duration time.Duration) {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	changes := r.watchers(ctx, c, 1, 1, same("/quiet"))[0]
	var txns, events, renewals, lists latencies
	var failures []error
	stopTxns := r.every(50*time.Millisecond, func() {
		began := time.Now()
		_, err := c.Txn(ctx).If(clientv3.Compare(clientv3.Version("/quiet"), ">", -1)).
			Then(clientv3.OpPut("/quiet", "", clientv3.WithLease(lease))).Commit()
		if err != nil {
			failures = append(failures, err)
			return
		}
		written := time.Now()
		r.next(changes)
		txns, events = append(txns, written.Sub(began)), append(events, time.Since(written))
	})
	stopLists := r.every(500*time.Millisecond, func() {
		began := time.Now()
		c.KeepAliveOnce(ctx, lease) // A lost lease is noted below.
		renewed := time.Now()
		r.get(c, key(0), clientv3.WithRange(key(1000)))
		renewals, lists = append(renewals, renewed.Sub(began)), append(lists, time.Since(renewed))
	})
	r.sleep(duration)
	stopTxns()
	stopLists()
	r.noteLatencies(map[string]latencies{"txn": txns, "event": events, "renewal": renewals, "list": lists})
	if len(failures) > 0 {
		r.note("%d FAILED: %v", len(failures), failures[0])
	}
	left, err := c.TimeToLive(ctx, lease)
	if r.check(err); left.TTL < 0 {
		r.note("LEASE LOST")
	}
}

// lookForCulprit notes where an operator finds the faulty client's address.
func (r *run) lookForCulprit(m *member) {
	top := r.spawn("etcdctl", "--endpoints="+m.url, "--user=root:"+password, "top", "--once")
	top.uncounted.Store(true)
	<-top.ended
	if !top.cmd.ProcessState.Success() {
		r.note("no top")
	}
	var places []string
	if strings.Contains(top.output(), faultyAddress) {
		places = append(places, "top")
	}
	if strings.Contains(m.output(), faultyAddress) {
		places = append(places, "log")
	}
	r.note("named in %v", places)
}

func crowd(r *run) {
	m, c := r.single()
	r.fill(c, noisyKeys/2, 1000)
	r.measure("n clients get 5 keys a second, one lists 5 MB twice a second", func() {
		for i := range r.n {
			quiet := r.connect(m.url, clientv3.Config{DialOptions: from(fmt.Sprintf("127.1.%d.%d", i/250, 1+i%250))})
			defer r.every(200*time.Millisecond, func() { r.get(quiet, key(i)) })()
		}
		faulty := r.connect(m.url, clientv3.Config{DialOptions: from(faultyAddress)})
		defer r.every(500*time.Millisecond, func() { r.get(faulty, "/k/", prefix) })()
		r.sleep(noisyTime)
		r.lookForCulprit(m)
	})
}
