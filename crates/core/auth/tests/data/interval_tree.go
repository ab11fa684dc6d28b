// Prints which ranges Go members permit to whom. It takes a module that requires go.etcd.io/etcd/pkg/v3:
//
//	for version in v3.6.17 v3.7.1; do go get go.etcd.io/etcd/pkg/v3@$version; go run interval_tree.go $version; done
//
// Each line has a version, granted ranges, and a digit for each requested range KEY,END: 1 if it is permitted. The ranges
// are ordered by key, then by end. An end of 0 stands for the zero byte, an empty one for a single key.
package main

import (
	"fmt"
	"math/rand"
	"os"
	"strings"

	"go.etcd.io/etcd/pkg/v3/adt"
)

const keys = "abcdefgh"

var ends = append([]string{"", "0"}, strings.Split(keys, "")...)

func interval(key, end string) adt.Interval {
	switch end {
	case "":
		return adt.NewBytesAffinePoint([]byte(key))
	case "0":
		return adt.NewBytesAffineInterval([]byte(key), nil)
	}
	return adt.NewBytesAffineInterval([]byte(key), []byte(end))
}

func main() {
	random := rand.New(rand.NewSource(1))
	for line := 0; line < 100; line++ {
		tree := adt.NewIntervalTree()
		fmt.Print(os.Args[1])
		for count := 1 + random.Intn(12); count > 0; {
			key, end := string(keys[random.Intn(len(keys))]), ends[random.Intn(len(ends))]
			// Only every other line has ranges that end before they begin.
			if line%2 == 0 && end > "0" && end <= key {
				continue
			}
			fmt.Printf(" %s,%s", key, end)
			tree.Insert(interval(key, end), nil)
			count--
		}
		fmt.Print(" ")
		for _, key := range strings.Split(keys, "") {
			for _, end := range ends {
				permitted := tree.Intersects
				if end != "" {
					permitted = tree.Contains
				}
				if permitted(interval(key, end)) {
					fmt.Print(1)
				} else {
					fmt.Print(0)
				}
			}
		}
		fmt.Println()
	}
}
