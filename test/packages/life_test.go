package packages

import (
	"errors"
	"flag"
	"fmt"
	"hash/crc64"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
)

var (
	lifeSeed = flag.Uint64("life-seed", 1, "seed of the lives in TestLives")
	lifeText = flag.String("life", "pgdg,three-hosts,cp,archive-shared,tls-with-settings,locale-c,linked-wal,tablespace,group-access,"+
		"partitions,large-objects,unlogged,extensions,expression-indexes,own-settings,config-set,failover",
		"values and steps of TestOneLife; a space separates several lives")
)

// TestLives runs the twelve lives of a seed. The flag -parallel sets how many run at the same time.
func TestLives(t *testing.T) {
	pgtest.Long(t)
	newDeb(t)
	suitelock.Hold(t)
	for i, d := range drawSet(*lifeSeed) {
		t.Run(fmt.Sprintf("%02d", i+1), func(t *testing.T) {
			t.Parallel()
			t.Logf("life %d of -life-seed %d", i+1, *lifeSeed)
			live(t, d)
		})
	}
}

// TestOneLife runs the life that the flag -life describes. The default is a short one on PGDG's layout.
func TestOneLife(t *testing.T) {
	t.Parallel()
	newDeb(t)
	for i, text := range strings.Fields(*lifeText) {
		t.Run(fmt.Sprint(i+1), func(t *testing.T) {
			t.Parallel()
			d, err := parseDraw(text)
			if err != nil {
				t.Fatal(err)
			}
			live(t, d)
		})
	}
}

// A life is a cluster from its first server to the uninstallation.
type life struct {
	cluster // the hosts that are on
	draw
	layout
	random *rand.Rand // chooses the hosts that the steps affect
	lab    *netlab.Lab
	client *netlab.Host
	disks  *disks

	step    string // name of the current step
	primary string // name of the primary at the last check
	want    expected

	differences map[string]error // see compare
}

func newLife(t *testing.T, d draw) *life {
	l := &life{cluster: cluster{t, map[string]*machine{}}, draw: d, layout: layoutOf(d, d.release().packaged), lab: network(t), primary: "h1"}
	l.random = rand.New(rand.NewPCG(crc64.Checksum([]byte(d.String()), crc64.MakeTable(crc64.ISO)), 0))
	l.differences = map[string]error{}
	t.Logf("-life %s", d)
	l.connectHosts()
	return l
}

// live runs a life. The description of the draw determines all its choices.
func live(t *testing.T, d draw) {
	l := newLife(t, d)
	defer l.reportFailure()

	l.do("the first server", (*life).firstServer)
	steps := append([]lifeStep{{name: "init and join", do: (*life).found}}, d.steps()...)
	for _, s := range append(steps, lifeStep{name: "power cut", do: (*life).powerCut}) {
		l.do(s.name, func(l *life) { s.do(l); l.check() })
	}
	if l.archives() {
		l.do("restore from the archive", (*life).restoreElsewhere)
	}
	l.do("uninstallation", (*life).uninstall)
	if err := errors.Join(slices.Collect(maps.Values(l.differences))...); err != nil {
		l.step = "compare the hosts"
		late.Fatal(t, err)
	}
}

func (l *life) do(step string, do func(*life)) {
	began := time.Now()
	l.t.Helper()
	l.step = step
	if do(l); l.t.Failed() {
		l.t.FailNow()
	}
	l.t.Logf("%s took %v; the primary is %s", step, time.Since(began).Round(time.Second), l.primary)
}

// names returns the names of the hosts that are on.
func (l *life) names() []string { return slices.Sorted(maps.Keys(l.hosts)) }

// standbys returns the names of the hosts that are on and did not have the primary at the last check.
func (l *life) standbys() []string {
	return slices.DeleteFunc(l.names(), func(name string) bool { return name == l.primary })
}

// oneOf draws one of the names.
func (l *life) oneOf(names []string) string { return names[l.random.IntN(len(names))] }

// reportFailure prints the end of each host's logs if the life has failed, and saves the whole logs.
func (l *life) reportFailure() {
	if !l.t.Failed() && !l.t.Skipped() {
		return
	}
	dir := programs + "/life-logs/" + strings.ReplaceAll(l.t.Name(), "/", "-")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		l.t.Error(err)
	}
	for _, name := range l.names() {
		end, _ := l.hosts[name].try("", l.script("logs 15")) // The output shows an error.
		whole, _ := l.hosts[name].try("", l.script("logs 5000"))
		l.t.Logf("%s:\n%s", name, end)
		if err := os.WriteFile(dir+"/"+name, []byte(whole), 0o644); err != nil {
			l.t.Error(err)
		}
	}
	l.t.Logf("The step %q has failed, and %s has the logs. To repeat the life:\ngo test ./test/packages -v -run TestOneLife -life %s",
		l.step, strings.TrimPrefix(dir, source+"/"), l.draw)
}
