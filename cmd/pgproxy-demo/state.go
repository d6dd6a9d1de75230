package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

const (
	// demoStateDir contains a state file for each running demo. Only root can read it.
	demoStateDir = "/run/pgproxy-demo"
	// demoStateVariable is the environment variable that selects a demo by its state file. It is set for the
	// --exec command.
	demoStateVariable = "PGPROXY_DEMO"
)

// demoStateFile returns the path of the state file of the demo with the given process ID.
func demoStateFile(pid int) string {
	return filepath.Join(demoStateDir, strconv.Itoa(pid)+".json")
}

// runningDemos returns the state files of running demos, and those of demos whose process no longer exists.
func runningDemos() (alive, dead []string, err error) {
	found, err := filepath.Glob(filepath.Join(demoStateDir, "*.json"))
	if err != nil {
		return nil, nil, fmt.Errorf("look for demos: %w", err)
	}
	for _, file := range found {
		pid, err := strconv.Atoi(strings.TrimSuffix(filepath.Base(file), ".json"))
		switch {
		case err != nil:
		case errors.Is(syscall.Kill(pid, 0), syscall.ESRCH):
			dead = append(dead, file)
		default:
			alive = append(alive, file)
		}
	}
	return alive, dead, nil
}

// removeDeadDemos removes the files of demos that were killed. Any leftover hosts are removed when the next
// netlab network is created.
func removeDeadDemos() error {
	_, dead, err := runningDemos()
	if err != nil {
		return err
	}
	for _, file := range dead {
		if c, err := rig.Open(file); err == nil {
			if err := c.Close(); err != nil {
				return err
			}
		}
		if dir, err := rig.SavedDir(file); err == nil && strings.HasPrefix(filepath.Base(dir), "pgproxy-demo-") {
			if err := os.RemoveAll(dir); err != nil {
				return fmt.Errorf("remove the files of a demo that was killed: %w", err)
			}
		}
		if err := os.Remove(file); err != nil {
			return fmt.Errorf("remove the state of a demo that was killed: %w", err)
		}
	}
	return nil
}

// openDemo returns the cluster of the running demo.
func openDemo() (*rig.Cluster, error) {
	if err := needRoot("the hosts' network namespaces"); err != nil {
		return nil, err
	}
	if file := os.Getenv(demoStateVariable); file != "" {
		return rig.Open(file)
	}
	alive, _, err := runningDemos()
	switch {
	case err != nil:
		return nil, err
	case len(alive) == 0:
		return nil, errors.New("no demo is running; start one with: pgproxy demo")
	case len(alive) > 1:
		return nil, fmt.Errorf("%d demos are running; select one with an environment variable, such as %s=%s", len(alive), demoStateVariable, alive[0])
	}
	return rig.Open(alive[0])
}
