package main

import (
	"slices"
	"strings"
)

// imitatedCPUs is the GOMAXPROCS with which pgproxy behaves as on a large host. That shows its extra work there, but
// not what the other CPUs would add to the throughput.
const imitatedCPUs = 32

const (
	pacedCase     = "select prepared, c=32, 2000 a second, 32 CPUs imitated"
	saturatedCase = "select prepared, c=32, 32 CPUs imitated"
)

// manyCPUsStage returns the stage that compares the default of listen.loops with one loop, on an imitated large host.
func manyCPUsStage(size int) stage {
	st := stage{cases: []benchCase{
		{pacedCase, "tx", nil, pgbench{args: "-c 32 -S -M prepared -R 2000"}.run, nil},
		{saturatedCase, "tx", nil, pgbench{args: "-c 32 -S -M prepared"}.run, nil},
	}}
	for _, s := range systems(size, 80, 0) {
		if slices.Contains([]string{pgbouncer, pgproxyP, pgproxy1}, strings.TrimSuffix(s.name, otherSuffix)) {
			s.oneServer, s.Balance, s.cpus = true, "off", imitatedCPUs
			st.systems = append(st.systems, s)
		}
	}
	return st
}
