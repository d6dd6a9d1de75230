package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// A limited server may use cpuQuota microseconds of CPU time in each cpuPeriod. On a machine with two CPUs, three
// such servers leave enough for the clients and the proxy. The period is the shortest that Linux allows for that share.
// A server that has used its quota answers nothing until the next period, which a host that is merely busy does not do.
const (
	cpuQuota  = "1000"
	cpuPeriod = "4000"
)

// A cpuController is the cgroup hierarchy that limits CPU time (cgroups(7)).
type cpuController struct {
	root string // mount point
	home string // cgroup of this process, in which the servers were started
	v2   bool
}

// findCPUController returns the hierarchy below mount that has the cpu controller. own lists the cgroups of this
// process.
func findCPUController(mount string, own []procfs.Cgroup) (c cpuController) {
	for _, group := range own {
		if slices.Contains(group.Controllers, "cpu") {
			return cpuController{root: filepath.Join(mount, "cpu"), home: filepath.Join(mount, "cpu", group.Path)}
		}
		if group.HierarchyID == 0 {
			c.home = filepath.Join(mount, group.Path)
		}
	}
	c.root, c.v2 = mount, true
	return c
}

// limit sets the quota of the cgroup in dir, or removes it.
func (c cpuController) limit(dir string, on bool) error {
	quota := cpuQuota
	if !on {
		quota = map[bool]string{false: "-1", true: "max"}[c.v2]
	}
	if !c.v2 {
		return errors.Join(control(dir, "cpu.cfs_period_us", cpuPeriod), control(dir, "cpu.cfs_quota_us", quota))
	}
	if err := control(c.root, "cgroup.subtree_control", "+cpu"); err != nil {
		return err
	}
	return control(dir, "cpu.max", quota+" "+cpuPeriod)
}

func control(dir, file, value string) error {
	return os.WriteFile(filepath.Join(dir, file), []byte(value), 0o644)
}

// limitServers is a setup that lets a run give each server the same fixed share of a CPU, as if it had a small host of its
// own. See testbed.limitCPUs.
func limitServers(_ context.Context, b *testbed) (undo func() error, err error) {
	var c cpuController
	var made []string
	b.limitCPUs = func(on bool) (err error) {
		for _, dir := range made {
			err = errors.Join(err, c.limit(dir, on))
		}
		return err
	}
	undo = func() (err error) {
		b.limitCPUs = nil
		for _, dir := range made {
			err = errors.Join(err, c.remove(dir))
		}
		return err
	}
	if os.Geteuid() != 0 {
		return undo, errors.New("limiting the CPU time of the servers needs root")
	}
	self, err := procfs.Self()
	if err != nil {
		return undo, err
	}
	own, err := self.Cgroups()
	if err != nil {
		return undo, err
	}
	c = findCPUController("/sys/fs/cgroup", own)
	_, processes := new(system).processes()
	for _, postmaster := range processes {
		if postmaster.PPID != self.PID {
			continue
		}
		dir := filepath.Join(c.root, fmt.Sprint("pgproxy-bench-", postmaster.PID))
		if err := os.Mkdir(dir, 0o755); err != nil {
			return undo, fmt.Errorf("create a cgroup: %w", err)
		}
		made = append(made, dir)
		if err := errors.Join(c.limit(dir, false), moveServer(dir, postmaster.PID)); err != nil {
			return undo, fmt.Errorf("limit the CPU time of a server: %w", err)
		}
	}
	return undo, nil
}

// moveServer moves a postmaster and its children into the cgroup in dir. The children are listed after the
// postmaster has moved, because later ones start in its cgroup.
func moveServer(dir string, postmaster int) error {
	err := move(dir, fmt.Sprint(postmaster))
	_, processes := new(system).processes()
	for _, p := range processes {
		if p.PPID == postmaster {
			err = errors.Join(err, move(dir, fmt.Sprint(p.PID)))
		}
	}
	return err
}

// move moves a process into the cgroup in dir, unless the process has exited.
func move(dir, pid string) error {
	if err := control(dir, "cgroup.procs", pid); !errors.Is(err, syscall.ESRCH) {
		return err
	}
	return nil
}

// remove returns the processes of the cgroup in dir to their former cgroup, and removes dir. The cgroup stays busy
// while a process is starting or exiting.
func (c cpuController) remove(dir string) error {
	return await.Poll(context.Background(), "cgroup "+dir+" is removed", func(context.Context) error {
		pids, _ := os.ReadFile(filepath.Join(dir, "cgroup.procs")) // If this fails, so does Remove.
		for pid := range strings.FieldsSeq(string(pids)) {
			if err := move(c.home, pid); err != nil {
				return await.Stop(fmt.Errorf("empty the cgroup: %w", err))
			}
		}
		err := os.Remove(dir)
		if err != nil && !errors.Is(err, syscall.EBUSY) {
			return await.Stop(err)
		}
		return err
	}, await.Limit(5*time.Second))
}
