package main

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A run is one workload, at one size, with one folder's programs.
type run struct {
	ctx      context.Context
	fail     context.CancelCauseFunc
	n        int
	programs string
	dir      string
	jobs     *regexp.Regexp
	results  []*result

	mu        sync.Mutex
	processes []*process
}

// A result has sums over the counted processes.
type result struct {
	job           string
	cpu, clock    time.Duration
	peak, written int64
	latencies     map[string]latencies
	notes         []string
}

func execute(ctx context.Context, w workload, programs string, n int, jobs *regexp.Regexp) ([]*result, error) {
	dir, err := os.MkdirTemp("", "sweep-"+w.name+"-")
	if err != nil {
		return nil, err
	}
	if *keep {
		fmt.Fprintln(os.Stderr, "keeping", dir)
	} else {
		defer os.RemoveAll(dir)
	}
	ctx, cancel := context.WithTimeout(ctx, *timeout)
	defer cancel()
	r := &run{n: n, programs: programs, dir: dir, jobs: jobs}
	r.ctx, r.fail = context.WithCancelCause(ctx)
	var done sync.WaitGroup
	done.Go(func() { w.run(r) })
	done.Wait()
	err = context.Cause(r.ctx)
	cancel()
	for _, p := range r.processes {
		p.stop(os.Kill)
	}
	return r.results, err
}

// check fails the run and ends the calling goroutine if there is an error.
func (r *run) check(err error) {
	if err != nil {
		r.fail(err)
		runtime.Goexit()
	}
}

// ok is check for a call whose result is not needed.
func (r *run) ok(_ any, err error) { r.check(err) }

func (r *run) expect(what string, got, want int) {
	if got != want {
		r.check(fmt.Errorf("got %d %s instead of %d", got, what, want))
	}
}

// measure records what a job costs. The work that servers put off until just after it counts too.
func (r *run) measure(job string, work func()) {
	if !r.jobs.MatchString(job) {
		return
	}
	if len(r.results) == 0 {
		r.sleep(syncDelay)
	}
	r.settle()
	res := &result{job: job}
	r.results = append(r.results, res)
	before, began := r.usage(), time.Now()
	stop := r.every(20*time.Millisecond, func() { res.peak = max(res.peak, r.usage().anonymous) })
	defer func() {
		res.clock = time.Since(began)
		if r.ctx.Err() != nil {
			r.note(notFinished)
		} else if r.usage().written-before.written > 1<<20 {
			time.Sleep(syncDelay)
		}
		stop()
		after := r.usage()
		res.cpu, res.written = after.cpu-before.cpu, after.written-before.written
		res.peak = max(res.peak, after.anonymous)
	}()
	work()
}

const notFinished = "NOT FINISHED"

// After this time, both servers have written all changes to their stores.
const syncDelay = 1100 * time.Millisecond

// settle waits a few seconds at most for the servers to become idle.
func (r *run) settle() {
	for range 25 {
		before := r.usage().cpu
		r.sleep(150 * time.Millisecond)
		if r.usage().cpu-before < 6*time.Millisecond {
			return
		}
	}
}

// note adds a remark to the job that is being measured.
func (r *run) note(format string, args ...any) {
	res := r.results[len(r.results)-1]
	res.notes = append(res.notes, fmt.Sprintf(format, args...))
}

// noteLatencies adds the latencies of each kind of request to the job that is being measured.
func (r *run) noteLatencies(byKind map[string]latencies) {
	r.results[len(r.results)-1].latencies = byKind
}

func (r *run) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-r.ctx.Done():
		runtime.Goexit()
	}
}

func (r *run) until(holds func() bool) {
	for !holds() {
		r.sleep(20 * time.Millisecond)
	}
}

// each calls work for 0 to count-1, from several callers at once.
func (r *run) each(count, callers int, work func(i int)) {
	var next atomic.Int64
	var done sync.WaitGroup
	for range callers {
		done.Go(func() {
			for i := int(next.Add(1)) - 1; i < count; i = int(next.Add(1)) - 1 {
				work(i)
			}
		})
	}
	done.Wait()
	r.check(r.ctx.Err())
}

// every repeats work in the background, with a pause after each call.
func (r *run) every(pause time.Duration, work func()) (stop func()) {
	ctx, cancel := context.WithCancel(r.ctx)
	var done sync.WaitGroup
	done.Go(func() {
		for ctx.Err() == nil {
			work()
			select {
			case <-time.After(pause):
			case <-ctx.Done():
			}
		}
	})
	return func() { cancel(); done.Wait() }
}

type latencies []time.Duration

func (l latencies) String() string {
	if len(l) == 0 {
		return "none"
	}
	sorted := slices.Sorted(slices.Values(l))
	return fmt.Sprintf("%d (%d) ms", sorted[len(l)/2].Milliseconds(), sorted[len(l)-1].Milliseconds())
}
