package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Smaller differences get no mark.
const (
	markRatio = 1.25
	markTime  = 30 * time.Millisecond
	markBytes = 8 << 20
	// After each start, Keelson fills a file of its log with zeros, beside whichever job runs.
	markWritten = 72 << 20
)

// A row has the results of all rounds for each folder.
type row struct {
	job    string
	n      int
	rounds [][]*result
}

// results summarizes the rounds of each folder. A result is nil if the job was not reached.
func (r row) results() []*result {
	results := make([]*result, len(r.rounds))
	for column, rounds := range r.rounds {
		if len(rounds) > 0 {
			results[column] = summarize(rounds)
		}
	}
	return results
}

// summarize returns the median of each figure, with the latencies and the notes of all rounds.
func summarize(rounds []*result) *result {
	summary := &result{
		cpu:       median(rounds, func(r *result) time.Duration { return r.cpu }),
		clock:     median(rounds, func(r *result) time.Duration { return r.clock }),
		peak:      median(rounds, func(r *result) int64 { return r.peak }),
		written:   median(rounds, func(r *result) int64 { return r.written }),
		latencies: map[string]latencies{},
	}
	for _, round := range rounds {
		for name, samples := range round.latencies {
			summary.latencies[name] = append(summary.latencies[name], samples...)
		}
		for _, note := range round.notes {
			if !slices.Contains(summary.notes, note) {
				summary.notes = append(summary.notes, note)
			}
		}
	}
	return summary
}

func median[T cmp.Ordered](rounds []*result, figure func(*result) T) T {
	var figures []T
	for _, round := range rounds {
		figures = append(figures, figure(round))
	}
	slices.Sort(figures)
	return figures[len(figures)/2]
}

func (r *result) remarks() string {
	var remarks []string
	for _, name := range slices.Sorted(maps.Keys(r.latencies)) {
		remarks = append(remarks, fmt.Sprint(name, " ", r.latencies[name]))
	}
	return strings.Join(append(remarks, r.notes...), ", ")
}

type table []row

func (t *table) add(n, column, columns int, results []*result) {
	for _, res := range results {
		at := slices.IndexFunc(*t, func(r row) bool { return r.job == res.job && r.n == n })
		if at < 0 {
			at = len(*t)
			for i, r := range *t {
				if r.job == res.job {
					at = i + 1
				}
			}
			*t = slices.Insert(*t, at, row{res.job, n, make([][]*result, columns)})
		}
		rounds := (*t)[at].rounds
		rounds[column] = append(rounds[column], res)
	}
}

func (t table) print(workload string) {
	for i, r := range t {
		cell := func(value func(*result) any) string {
			parts := slices.Repeat([]string{"-"}, len(r.rounds))
			for column, res := range r.results() {
				if res != nil {
					parts[column] = fmt.Sprint(value(res))
				}
			}
			if strings.Join(parts, "") == "" {
				return ""
			}
			return strings.Join(parts, " / ")
		}
		fmt.Printf("| %s: %s | %d | %s | %s | %s | %s | %s | %s |\n", workload, r.job, r.n,
			cell(func(r *result) any { return r.cpu.Milliseconds() }),
			cell(func(r *result) any { return r.clock.Milliseconds() }),
			cell(func(r *result) any { return r.peak >> 20 }),
			cell(func(r *result) any { return r.written >> 20 }),
			strings.Join(t.marks(i), " "),
			cell(func(r *result) any { return r.remarks() }))
	}
}

// marks names the figures in which the first folder's server is worse, and says whether its cost grows faster than n.
func (t table) marks(i int) (marks []string) {
	results := t[i].results()
	ours := results[0]
	if ours == nil {
		return nil
	}
	mark := func(name string, a, b, least int64) {
		if float64(a) > markRatio*float64(b) && a-b > least {
			marks = append(marks, name)
		}
	}
	if theirs := results[len(results)-1]; theirs != nil && !slices.Contains(theirs.notes, notFinished) {
		mark("CPU", int64(ours.cpu), int64(theirs.cpu), int64(markTime))
		mark("clock", int64(ours.clock), int64(theirs.clock), int64(markTime))
		mark("memory", ours.peak, theirs.peak, markBytes)
		mark("disk", ours.written, theirs.written, markWritten)
	}
	if i > 0 && t[i-1].job == t[i].job && t[i-1].results()[0] != nil {
		growth := float64(ours.cpu) / float64(t[i-1].results()[0].cpu)
		if growth > 2*float64(t[i].n)/float64(t[i-1].n) && ours.cpu > markTime {
			marks = append(marks, fmt.Sprintf("grows×%.0f", growth))
		}
	}
	return marks
}
