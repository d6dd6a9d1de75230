package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

const instructionsUnit = "instructions"

// cachegrind precedes the command of a system whose instructions are counted. Valgrind does not support the signals
// with which Go preempts goroutines.
const cachegrind = "env GODEBUG=asyncpreemptoff=1 valgrind -q --tool=cachegrind --cache-sim=no --cachegrind-out-file=" + profileFile

const profileFile = "cachegrind.out"

// instructionsStage returns the stage that counts a proxy's instructions outside the kernel. Unlike CPU time, that count
// hardly depends on the machine or on its other work.
func instructionsStage(size int) stage {
	st := stage{alone: true, systems: systems(size, 80, 1)}
	for _, s := range st.systems {
		s.Driver, s.counted = "epoll", true
	}
	counts := func(s *system) bool { return s.program() == pgbouncer || s.program() == pgproxy }
	for _, mode := range []string{"simple", "extended"} {
		st.cases = append(st.cases, benchCase{"instructions of a select, " + mode, instructionsUnit, counts, instructions{mode}.run, nil})
	}
	return st
}

// instructions is a load that counts the instructions for one read by key. It subtracts a run with few reads from one with
// many. Both last equally long, so that removes the health checks as well as the proxy's start and the logins.
type instructions struct{ mode string }

const countedClients = 16

func (l instructions) run(ctx context.Context, b *testbed, s *system) (m measurement, err error) {
	const few, many = 100, 2600 // transactions per client
	start := time.Now()
	if err := l.read(ctx, b, s, many); err != nil {
		return m, err
	}
	duration := time.Since(start)
	all, err := l.count(b, s, "many")
	if err != nil {
		return m, err
	}
	if err := b.start(ctx, s); err != nil {
		return m, err
	}
	start = time.Now()
	if err := l.read(ctx, b, s, few); err != nil {
		return m, err
	}
	time.Sleep(duration - time.Since(start))
	fixed, err := l.count(b, s, "few")
	m.Instructions = (all - fixed) / (countedClients * (many - few))
	return m, err
}

func (l instructions) read(ctx context.Context, b *testbed, s *system, transactions int) error {
	args := fmt.Sprintf("-S -M %s -c %d -t %d", l.mode, countedClients, transactions)
	if out, err := b.pgbench(ctx, s, args, "").CombinedOutput(); err != nil {
		return fmt.Errorf("run pgbench: %w: %s", err, out)
	}
	return nil
}

// count stops the system. It returns all its instructions, and saves their profile in the directory of the results.
func (l instructions) count(b *testbed, s *system, name string) (float64, error) {
	// Valgrind writes the profile when the proxy exits.
	if err := errors.Join(s.cmd.Process.Signal(syscall.SIGTERM), s.cmd.Wait()); err != nil {
		return 0, fmt.Errorf("stop %s: %w", s.name, err)
	}
	s.cmd = nil
	profile, err := os.ReadFile(filepath.Join(s.Dir, profileFile))
	if err != nil {
		return 0, err
	}
	total := number(string(profile), `(?m)^summary: ([0-9]+)`)
	if total == 0 {
		return 0, errors.New("the profile has no summary")
	}
	saved := strings.Join([]string{profileFile, s.name, l.mode, name}, ".")
	return total, os.WriteFile(filepath.Join(filepath.Dir(b.output), saved), profile, 0o644)
}
