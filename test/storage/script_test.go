package storage

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/drbdpair"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// disks is a pair of hosts with DRBD, either simulated or real.
type disks interface {
	run(host, command string) (output string, code int)
	allow(host string, alone bool) // sets whether the fence-peer handler lets the host continue alone
	write(host string) (ended bool)
	cut()    // cuts the link and waits until both hosts have noticed
	join()   // restores the link
	settle() // waits until reconnection and resynchronization have finished
}

// play runs the script testdata/pair. It compares the result of each line, and the state of the disks after
// each block, with the expected output.
func play(t *testing.T, d disks) {
	datadriven.RunTest(t, "testdata/pair", func(t *testing.T, c *datadriven.TestData) string {
		var b strings.Builder
		for line := range strings.Lines(c.Input) {
			words := strings.Fields(line)
			host, rest := words[0], strings.Join(words[1:], " ")
			fmt.Fprintf(&b, "%s:", strings.TrimSpace(line))
			switch {
			case host == "cut":
				d.cut()
			case host == "join":
				d.join()
			case rest == "write":
				fmt.Fprintf(&b, " ended %t", d.write(host))
			case words[1] == "handler":
				d.allow(host, words[2] == "yes")
			case words[1] == "mount":
				_, code := d.run(host, "mount -t ext4 /dev/drbd0 /data")
				fmt.Fprintf(&b, " mounted %t", code == 0)
			case words[1] == "umount":
				_, code := d.run(host, "umount /data")
				fmt.Fprintf(&b, " unmounted %t", code == 0)
			default:
				_, code := d.run(host, "drbdadm "+rest+" r0")
				fmt.Fprintf(&b, " %d", code)
			}
			b.WriteByte('\n')
		}
		d.settle()
		return b.String() + states(d)
	})
}

// states returns a line with the state of DRBD for each host.
func states(d disks) string {
	var b strings.Builder
	for _, host := range []string{"h1", "h2"} {
		out, _ := d.run(host, "drbdsetup status r0 --verbose")
		fmt.Fprintf(&b, "%s %s\n", host, brief(out))
	}
	return b.String()
}

// brief reduces the output of drbdsetup status to the fields that the model and real DRBD print identically.
func brief(status string) string {
	var words []string
	for word := range strings.FieldsSeq(status) {
		key, _, _ := strings.Cut(word, ":")
		if slices.Contains([]string{"role", "suspended", "disk", "connection", "peer-disk"}, key) {
			words = append(words, word)
		}
	}
	return strings.Join(words, " ")
}

type model struct{ *drbdpair.Pair }

func (m model) host(name string) *drbdpair.Host { return m.Host(int(name[1] - '1')) }
func (m model) run(host, command string) (string, int) {
	words := strings.Fields(command)
	return m.host(host).Run(words[0], words[1:]...)
}

func (m model) allow(host string, alone bool) {
	m.host(host).Handler = func() int { return map[bool]int{false: 1, true: drbdpair.PeerOutdated}[alone] }
}
func (m model) write(host string) bool { return m.host(host).Write() }
func (m model) cut()                   { m.Cut(); m.Notice() }
func (m model) join()                  { m.Join() }
func (m model) settle()                { m.Notice(); m.Sync() }

func TestModel(t *testing.T) { play(t, model{drbdpair.New()}) }

type real struct {
	*machines
	isCut bool
}

func (r *real) allow(host string, alone bool) {
	r.must(host, fmt.Sprintf("echo %d >/run/fence", map[bool]int{false: 1, true: drbdpair.PeerOutdated}[alone]))
}

func (r *real) write(host string) bool {
	// A write to a suspended disk cannot be killed, so it is left running in the background.
	_, code := r.run(host, `rm -f /run/written; (cd /; echo x >>/data/w && sync /data/w && touch /run/written) </dev/null >/dev/null 2>&1 &
		i=0; until [ -e /run/written ]; do i=$((i+1)); [ $i -lt 15 ] || exit 1; sleep 0.1; done`)
	return code == 0
}

func (r *real) cut() {
	r.lab("cut", "h1")
	r.isCut = true
	for _, h := range []string{"h1", "h2"} {
		r.until(h, "! drbdadm cstate r0 | grep -q Connected")
	}
}

func (r *real) join() {
	r.lab("join", "h1")
	r.isCut = false
}

// settle waits until no connection or resynchronization is pending, and the states have stayed the same for as long
// as DRBD needs to notice a silent peer. An unchanged state alone proves little: DRBD pauses between attempts to connect.
func (r *real) settle() {
	var last string
	await.Until(r.t, "DRBD has settled", func(context.Context) error {
		before, now := last, states(r)
		last = now
		willConnect := !r.isCut && strings.Count(now, "connection:Connecting") == 2
		inHandshake := strings.Contains(now, "connection:Connected role:Unknown")
		if willConnect || inHandshake || strings.Contains(now, "Inconsistent") {
			return fmt.Errorf("got a transient state:\n%s", now)
		}
		return await.Equal(now, before)
	}, await.Every(2500*time.Millisecond))
}

// TestRealPair checks that real DRBD produces the same results for the script as the model does.
func TestRealPair(t *testing.T) {
	pgtest.Long(t)
	m := startMachines(t)
	for _, h := range []string{"h1", "h2"} {
		m.must(h, `printf '#!/bin/sh\nexit $(cat /run/fence)\n' >/etc/fence && chmod 755 /etc/fence && echo 1 >/run/fence &&
			sed -i 's|"/bin/pgproxy fence-peer"|/etc/fence|' /etc/drbd.conf`)
	}
	m.must("h1", "drbdadm primary r0 && mkfs.ext4 -q /dev/drbd0 && drbdadm secondary r0")
	play(t, &real{machines: m})
}
