// Sweep measures what unusual jobs cost an etcd server. See README.md.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// A workload starts its servers, prepares them, and measures one or more jobs.
type workload struct {
	name  string
	n     int    // the value of run.n at size 1
	about string // says what n counts
	run   func(*run)
}

var workloads = slices.Concat(keyWorkloads, watchWorkloads, accessWorkloads, upkeepWorkloads, toolWorkloads, interfaceWorkloads, noisyWorkloads())

var (
	beside  = flag.String("beside", "", "a second `folder` with programs, to compare with")
	sizes   = flag.String("sizes", "1,10", "the `factors` for each workload's n")
	rounds  = flag.Int("rounds", 1, "the `number` of runs of each workload, whose medians are printed")
	only    = flag.String("jobs", "", "measure only the jobs that match this `regexp`; a job may need an earlier one")
	timeout = flag.Duration("timeout", 5*time.Minute, "the limit for one workload, at one size, on one server")
	keep    = flag.Bool("keep", false, "keep the data and the logs")
)

func usage() {
	fmt.Fprintln(os.Stderr, "usage: sweep [FLAG...] FOLDER_WITH_PROGRAMS WORKLOAD...")
	flag.PrintDefaults()
	fmt.Fprintln(os.Stderr, "\nA workload is `all`, a pattern such as 'watch-*', or one of:")
	for _, w := range workloads {
		fmt.Fprintf(os.Stderr, "  %-18s n=%-6d %s\n", w.name, w.n, w.about)
	}
	os.Exit(2)
}

func main() {
	if len(os.Args) > 1 && os.Args[1] == faultyCommand {
		faultyMain(os.Args[2:])
		return
	}
	flag.Usage = usage
	flag.Parse()
	jobs, err := regexp.Compile(*only)
	if flag.NArg() < 2 || *rounds < 1 || err != nil {
		usage()
	}
	chosen, factors, folders := choose(flag.Args()[1:]), parseSizes(), []string{flag.Arg(0)}
	if *beside != "" {
		folders = append(folders, *beside)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	fmt.Println("| job | n | CPU ms | clock ms | peak MiB | written MiB | marks | notes |\n|---|---|---|---|---|---|---|---|")
	status := 0
	for _, w := range chosen {
		var rows table
		for _, factor := range factors {
			// The folders alternate, so that a change of the machine's speed affects both.
			for turn := range *rounds * len(folders) {
				column := turn % len(folders)
				folder := folders[column]
				results, err := execute(ctx, w, folder, w.n*factor, jobs)
				if ctx.Err() != nil {
					os.Exit(1)
				}
				if err != nil {
					fmt.Fprintf(os.Stderr, "%s, n=%d, %s: %v\n", w.name, w.n*factor, folder, err)
					status = 1
				}
				rows.add(w.n*factor, column, len(folders), results)
			}
		}
		rows.print(w.name)
	}
	os.Exit(status)
}

func choose(patterns []string) (chosen []workload) {
	for _, pattern := range patterns {
		before := len(chosen)
		for _, w := range workloads {
			if matches, _ := path.Match(pattern, w.name); matches || pattern == "all" {
				chosen = append(chosen, w)
			}
		}
		if len(chosen) == before {
			usage()
		}
	}
	return chosen
}

func parseSizes() (factors []int) {
	for text := range strings.SplitSeq(*sizes, ",") {
		factor, err := strconv.Atoi(text)
		if err != nil || factor < 1 {
			usage()
		}
		factors = append(factors, factor)
	}
	return factors
}
