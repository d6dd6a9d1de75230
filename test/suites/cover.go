package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// coverDir holds a profile NAME.out of each measured suite, and the files that reportCoverage derives from them.
const coverDir = "bin/cover"

// coverage collects the counters that tests and binaries write. See internal/testing/counters.
type coverage struct {
	counters string // a directory in which every user can write
}

// startCoverage deletes the earlier profiles unless keep is true. The caller removes c.counters.
func startCoverage(keep bool) (c *coverage, err error) {
	if !keep {
		if err := os.RemoveAll(coverDir); err != nil {
			return nil, fmt.Errorf("remove the earlier profiles: %w", err)
		}
	}
	c = &coverage{}
	// Booted hosts mount the directory at the same path, and would empty one in /tmp.
	if c.counters, err = os.MkdirTemp("/var/tmp", "pgproxy-cover-"); err != nil {
		return nil, fmt.Errorf("make the directory of the counters: %w", err)
	}
	return c, errors.Join(os.Chmod(c.counters, 0o777|os.ModeSticky), os.MkdirAll(coverDir, 0o755))
}

// environment returns the variables that make the Makefile and the rigs measure coverage.
func (c *coverage) environment() []string {
	const flags = "-covermode=atomic -coverpkg=" + module + "..."
	return []string{
		"PGPROXY_TEST_COUNTERS=" + c.counters,
		"COVER_BUILD=" + flags + " -tags=cover",
		"COVER_TEST=" + flags + " -test.gocoverdir=" + c.counters,
	}
}

// collect turns the counters into the profile of a suite, and deletes them.
func (c *coverage) collect(name string) error {
	written, err := filepath.Glob(c.counters + "/cov*")
	if len(written) == 0 {
		return err
	}
	_, err = output("go", "tool", "covdata", "textfmt", "-i", c.counters, "-o", filepath.Join(coverDir, name+".out"))
	for _, file := range written {
		err = errors.Join(err, os.Remove(file))
	}
	return err
}

// A block is a sequence of statements without a branch.
type block struct {
	statements int
	suites     []string // that have executed it
}

// readProfiles returns the names of the measured suites, and the product's blocks by their place in the source.
func readProfiles() (suites []string, blocks map[string]block, err error) {
	files, _ := filepath.Glob(coverDir + "/*.out") // The pattern is valid.
	blocks = map[string]block{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, nil, fmt.Errorf("read a profile: %w", err)
		}
		name := strings.TrimSuffix(filepath.Base(file), ".out")
		suites = append(suites, name)
		_, rows, _ := strings.Cut(string(text), "\n")
		for row := range strings.Lines(rows) {
			place, numbers, _ := strings.Cut(row, " ")
			if support.match(filepath.Dir(strings.TrimPrefix(place, module))) {
				continue
			}
			b, count := blocks[place], 0
			if _, err := fmt.Sscan(numbers, &b.statements, &count); err != nil {
				return nil, nil, fmt.Errorf("%s: row %q: %w", file, row, err)
			}
			if count > 0 && !slices.Contains(b.suites, name) {
				b.suites = append(b.suites, name)
			}
			blocks[place] = b
		}
	}
	if len(blocks) == 0 {
		return nil, nil, errors.New("no suite has written coverage counters")
	}
	return suites, blocks, nil
}

// reportCoverage prints the coverage of each top folder, and what each suite adds to the others.
func reportCoverage(out io.Writer) error {
	suites, blocks, err := readProfiles()
	if err != nil {
		return err
	}
	total, reached, alone := map[string]int{}, map[string]int{}, map[string]int{}
	merged := []byte("mode: count\n")
	for _, place := range slices.Sorted(maps.Keys(blocks)) {
		b := blocks[place]
		folder, _, _ := strings.Cut(strings.TrimPrefix(place, module), "/")
		total[folder] += b.statements
		if len(b.suites) > 0 {
			reached[folder] += b.statements
		}
		if len(b.suites) == 1 {
			alone[b.suites[0]] += b.statements
		}
		merged = fmt.Appendf(merged, "%s %d %d\n", place, b.statements, len(b.suites))
	}
	for _, folder := range slices.Sorted(maps.Keys(total)) {
		fmt.Fprintf(out, "%-20s %5.1f %% of %d statements\n", folder, 100*float64(reached[folder])/float64(total[folder]), total[folder])
	}
	for _, name := range suites {
		fmt.Fprintf(out, "%-20s %5d statements that no other measured suite executes\n", name, alone[name])
	}
	const profile, functions = coverDir + "/profile", coverDir + "/functions"
	if err := os.WriteFile(profile, merged, 0o644); err != nil {
		return fmt.Errorf("write the merged profile: %w", err)
	}
	if _, err := output("go", "tool", "cover", "-func", profile, "-o", functions); err != nil {
		return err
	}
	fmt.Fprintf(out, "%s lists each function, and go tool cover -html %s shows the lines\n", functions, profile)
	return nil
}
