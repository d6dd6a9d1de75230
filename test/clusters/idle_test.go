//go:build !race

package clusters

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
)

// TestFiftyIdleClusters checks the memory of a pgproxy with 50 clusters of two servers, each with an idle client.
// With pgtest.Timed, it also checks the CPU time. All entries name the same servers, so they share one catalog.
func TestFiftyIdleClusters(t *testing.T) {
	pgtest.Long(t)
	suitelock.Hold(t)
	const (
		clusters  = 50
		maxMemory = 150e6 // bytes
		maxCPU    = 0.5   // CPU seconds per second
		window    = 30 * time.Second
	)
	servers := startCluster(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"max_connections": "500"}})
	var entries, routes []string
	for i := range clusters {
		name := fmt.Sprint("c", i)
		entries, routes = append(entries, "{name: "+name+", "+backends(servers)+"}"), append(routes, route(name))
	}
	f := newLocalFront(t)
	f.start(exec.CommandContext, "health: {timeout: 20s}\nclusters: ["+strings.Join(entries, ", ")+"]\nroutes: ["+strings.Join(routes, ", ")+"]\n")
	f.await(0, `^c49: primary h1`, "status")
	for i := range clusters {
		mustQuery(t, f.session(fmt.Sprint("c", i)), "SELECT 1")
	}

	began, before := time.Now(), cpuSeconds(t, f.PID())
	<-time.After(window)
	cpu := (cpuSeconds(t, f.PID()) - before) / time.Since(began).Seconds()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", f.PID()))
	must(t, err)
	peak, err := strconv.ParseFloat(string(regexp.MustCompile(`VmHWM:\s*(\d+) kB`).FindSubmatch(status)[1]), 64)
	must(t, err)
	peak *= 1024
	t.Logf("%.3f CPU seconds per second, and a peak of %.0f MB", cpu, peak/1e6)
	if peak >= maxMemory {
		t.Errorf("the peak of memory is %.0f MB, want less than %.0f MB", peak/1e6, maxMemory/1e6)
	}
	if pgtest.Timed() && cpu >= maxCPU {
		t.Errorf("pgproxy used %.3f CPU seconds per second, want less than %v", cpu, maxCPU)
	}
}

// cpuSeconds returns the CPU time that a process has used, from the fields utime and stime in proc_pid_stat(5).
func cpuSeconds(t *testing.T, pid int) float64 {
	t.Helper()
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	must(t, err)
	var user, system float64
	_, err = fmt.Sscan(strings.Join(strings.Fields(string(stat))[13:15], " "), &user, &system)
	must(t, err)
	return (user + system) / 100 // the unit is USER_HZ
}
