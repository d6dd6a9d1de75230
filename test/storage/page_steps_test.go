package storage

import (
	"context"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// These are the two addresses that the page gives to clients.
const (
	throughProxy = "host=10.88.0.100 port=9999"
	direct       = "host=10.88.0.101 port=5432"
)

// asApp returns a function that logs in at an address with the role of step 2.
func asApp(address string) ledger.Connect {
	return func(ctx context.Context) (*pgx.Conn, error) {
		return connectTo(ctx, address+" user=app password=secret dbname=app")
	}
}

// awaitOwner waits until the address for existing clients leads to a server on host.
func (p *page) awaitOwner(host string) {
	p.t.Helper()
	await.Until(p.t, "port 5432 responds", func(ctx context.Context) error {
		conn, err := asApp(direct)(ctx)
		if err == nil {
			err = conn.Close(ctx)
		}
		return err
	})
	p.await("ip address show eth0 | grep 10.88.0.101/ && grep '/data .*noatime' /proc/mounts", host)
}

// startWriter creates the writer's table and starts the writer.
func (p *page) startWriter(address string) *ledger.TestWriter {
	p.sh(`psql "host=127.0.0.1 user=app password=secret" -c '`+ledger.Table+"'", "h1")
	w := write(p.t, asApp(address))
	awaitWrite(p.t, w)
	return w
}

// moveTwice follows step 8.
func (p *page) moveTwice(w *ledger.TestWriter) {
	for command := range strings.Lines(p.take("sudo pgproxy promote")) {
		p.sh(command, "h1")
		p.awaitOwner(strings.Fields(command)[3])
		awaitWrite(p.t, w)
	}
}

// shutDown shuts a host down in order.
func (p *page) shutDown(host string) {
	p.t.Helper()
	log := p.build + "/run/" + host + ".log"
	p.sh("systemctl --no-block poweroff", host)
	await.True(p.t, host+" has halted", func() bool {
		text, _ := os.ReadFile(log)
		return regexp.MustCompile(`reboot: (Power down|System halted)`).Match(text)
	})
	p.lab("kill", host)
}

// TestRealPageNewPair follows the page for a new pair with a witness, and then shuts down each host.
func TestRealPageNewPair(t *testing.T) {
	pgtest.Long(t)
	p := openPage(t, "sudo pcs", "sudo systemctl disable", "sudo drbdadm adjust", "sudo ip address del", "  two_hosts", "sudo pgproxy takeover")
	p.createServer(p.take("resource r0"))
	if out, code := p.run("h1", "pgproxy init --yes --address 10.88.0.1 --data-directory /data/pg 2>&1"); code == 0 || !strings.Contains(out, "follow drbd.md") {
		t.Errorf("init exits with %d and prints\n%s\nwant a refusal that names drbd.md", code, out)
	}
	file := p.take("name: h1")
	p.configure(file)
	p.startWitness(file)
	p.start(false)
	w := p.startWriter(throughProxy)
	p.moveTwice(w)

	t.Log("the peer shuts down, which must not freeze the owner's writes, and boots")
	p.sh("dmesg --clear", "h1")
	p.shutDown("h2")
	awaitWrite(t, w)
	if log := p.must("h1", "dmesg"); strings.Contains(log, "susp( 0 -> 1 )") || !strings.Contains(log, "-> Outdated") {
		t.Errorf("the kernel of h1 has logged\n%s\nwant an outdated peer, and no suspended writes", log)
	}
	p.lab("start", "h2")
	p.await("pgproxy status", "h2")

	t.Log("the owner shuts down")
	p.shutDown("h1")
	p.awaitOwner("h2")
	awaitWrite(t, w)
	for _, refusal := range w.Finish(0).Refused {
		if strings.Contains(refusal, "cannot look up role") {
			t.Errorf("a login failed: %s\nwant that it waits for the server", refusal)
		}
	}
	if events := p.must("h2", "pgproxy events"); !strings.Contains(events, "h1: switchover begins: its host is shutting down") {
		t.Errorf("the events are\n%s\nwant a switchover for the shutdown of h1", events)
	}
}

// TestRealPageFromPacemaker follows the page for a pair without a witness that Pacemaker manages. Its client keeps
// the old address and port. In the end, the owner loses power.
func TestRealPageFromPacemaker(t *testing.T) {
	pgtest.Long(t)
	p := openPage(t)
	resource := p.take("resource r0")
	p.createServer(strings.NewReplacer("resource-and-stonith", "resource-only", "/usr/bin/pgproxy ", "/usr/lib/drbd/crm-", `-peer";`, `-peer.sh";`,
		"    handlers {", "    net { after-sb-0pri discard-zero-changes; }\n    handlers {").Replace(resource))
	p.startPacemaker()
	p.configure(regexp.MustCompile(`.*witness: true}\n`).ReplaceAllLiteralString(p.take("name: h1"), p.take("  two_hosts")))
	w := p.startWriter(direct)
	postmaster := p.must("h1", "head -n 1 /data/pg/postmaster.pid")
	out, code := p.run("h1", "sudo -u postgres pgproxy check -c /etc/pgproxy/pgproxy.yaml")
	for _, want := range []string{"fencing resource-and-stonith;", `"/usr/bin/pgproxy fence-peer";`, "after-sb-0pri disconnect;", "disable pacemaker"} {
		if code == 0 || !strings.Contains(out, want) {
			t.Errorf("before step 6, check exits with %d and prints\n%s\nwant an error with %q", code, out, want)
		}
	}

	const property = "crm_attribute --type crm_config --name maintenance-mode "
	for command := range strings.Lines(p.take("sudo pcs")) {
		p.sh(command+property+"--query | grep value=true", "h1")
		if strings.Contains(command, "pcs") { // crm must have something left to do
			p.sh(property+"--delete", "h1")
		}
	}
	p.sh(p.take("sudo systemctl disable"), bothHosts...)
	p.write("/etc/drbd.d/r0.res", resource, bothHosts...)
	p.sh(p.take("sudo drbdadm adjust"), bothHosts...)
	p.start(true)
	awaitWrite(t, w)
	if got := p.must("h1", "head -n 1 /data/pg/postmaster.pid"); got != postmaster {
		t.Errorf("after step 7, the postmaster is %q, want %q", got, postmaster)
	}
	p.moveTwice(w)

	p.await("pgproxy status", "h2")
	p.lab("kill", "h1")
	// The command is refused until h2 has noticed the loss. Without a terminal, it needs --yes.
	p.await(strings.TrimSpace(p.take("sudo pgproxy takeover"))+" --yes", "h2")
	p.awaitOwner("h2")
	awaitWrite(t, w)
	w.Finish(0)
}

// startPacemaker stops the server, and has Pacemaker start it again on h1.
func (p *page) startPacemaker() {
	script, err := os.ReadFile("testdata/pacemaker.sh")
	if err != nil {
		p.t.Fatal(err)
	}
	p.sh("set host\n"+string(script), bothHosts...)
	p.sh("sudo -u postgres /usr/lib/postgresql/15/bin/pg_ctl -D /data/pg stop; umount /data; drbdadm secondary r0", "h1")
	p.await("crm_mon -1 | tee /dev/stderr | grep 'Online: . h1 h2'", "h1")
	p.sh("set resources\n"+string(script), "h1")
	p.await("crm_mon -1r | tee /dev/stderr | grep 'vip.*Started h1'", "h1")
}
