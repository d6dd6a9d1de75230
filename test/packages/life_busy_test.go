package packages

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/slowdisk"
)

// slowWork is the duration of a slow checkpoint or replay. It is below the pause that a command refuses.
const slowWork = 22 * time.Second

func (d draw) hasSlowDisks() bool { return d.has("slow-checkpoint") || d.has("slow-replay") }

// plannedChange is like command, but runs on the drawn slow disks. The servers of the spared hosts must neither go through
// crash recovery nor be rewound or rebuilt.
func (l *life) plannedChange(name, line string, spared ...string) (output string) {
	l.t.Helper()
	before := map[string]string{}
	for _, host := range spared {
		before[host] = l.sh(host, "damage")
	}
	began := time.Now()
	defer l.slowDown()()
	output, _ = l.command(name, line)
	if l.hasSlowDisks() {
		l.t.Logf("%s on slow disks:\n%s", line, output)
		// The servers sleep for that long, so the speed of the machine cannot fail this check.
		if took := time.Since(began); took < slowWork/2 {
			l.t.Fatalf("the disks were not slow: %s took %v, want at least %v", line, took, slowWork/2)
		}
	}
	for _, host := range spared {
		for logged := range strings.Lines(l.sh(host, "damage")) {
			if !strings.Contains(before[host], logged) {
				l.t.Fatalf("rule 21: %s has damaged the server of %s: %s", line, host, logged)
			}
		}
	}
	return output
}

// slowDown begins the drawn slow work, if any. The delays are in the data directory, so they spare a new version.
func (l *life) slowDown() (end func()) {
	const file = "$DATA/" + slowdisk.DefaultFile
	delay := func(write, replay time.Duration) {
		l.everywhere(fmt.Sprintf("printf '%s' | as_owner tee %s", slowdisk.Delays(write, replay), file))
	}
	primary := l.auditor(l.primary)
	ctx, stop := context.WithCancel(l.t.Context())
	var client sync.WaitGroup
	switch {
	case l.has("slow-checkpoint"):
		l.mustAsk(primary, slowdisk.CreatePages+"; CHECKPOINT; "+slowdisk.DirtyPages)
		delay(slowWork/slowdisk.Pages, 0)
		client.Go(func() {
			for tick := time.Tick(time.Second); ctx.Err() == nil; <-tick {
				_, _ = l.ask(l.auditorAt(virtualIP+":9999"), slowdisk.DirtyPages) // It fails during a long pause.
			}
		})
	case l.has("slow-replay"):
		delay(0, slowWork/slowdisk.Pages)
		l.mustAsk(primary, slowdisk.WriteWAL)
	}
	return func() {
		stop()
		client.Wait()
		l.everywhere("rm -f " + file)
	}
}
