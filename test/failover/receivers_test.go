package failover

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// outside is a host outside the cluster that receives the primary's WAL through a virtual IP.
type outside struct {
	t   *testing.T
	net *netlab.Host
	bin pgserver.Binaries
	dir string
	env string
}

// command returns a command that runs a PostgreSQL program and appends its output to the host's log file.
func (o *outside) command(program string, args ...string) *exec.Cmd {
	cmd := o.bin.Command(o.t.Context(), program, args...)
	cmd.Env = append(cmd.Env, o.env)
	out, err := os.OpenFile(filepath.Join(o.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		o.t.Fatal(err)
	}
	cmd.Stdout, cmd.Stderr = out, out
	o.t.Cleanup(func() { _ = out.Close() })
	return cmd
}

func (o *outside) start(cmd *exec.Cmd) {
	if err := o.net.Start(cmd); err != nil {
		o.t.Fatal(err)
	}
}

func (o *outside) run(program string, args ...string) {
	o.t.Helper()
	cmd := o.command(program, args...)
	o.start(cmd)
	if err := cmd.Wait(); err != nil {
		o.t.Fatalf("%s: %v\n%s", program, err, o.log())
	}
}

// startStandby takes a base backup of the primary and starts it as a standby.
func (o *outside) startStandby(data string, args ...string) {
	o.t.Helper()
	o.run("pg_basebackup", append(args, "-D", data, "--checkpoint=fast")...)
	conf := pgserver.Conf(map[string]string{"listen_addresses": "", "unix_socket_directories": o.dir})
	if err := o.bin.WriteFile(filepath.Join(data, "postgresql.conf"), conf); err != nil {
		o.t.Fatal(err)
	}
	o.start(o.command("postgres", "-D", data))
}

func (o *outside) log() string {
	text, _ := os.ReadFile(filepath.Join(o.dir, "log"))
	lines := strings.Split(string(text), "\n")
	return strings.Join(lines[max(0, len(lines)-40):], "\n")
}

// TestReceiversOutside checks that a standby and a pg_receivewal outside the cluster follow the primary
// through a virtual IP, using replication slots that they create only once. They need no operator action
// after a switchover or failover, unless they have received WAL that the new primary does not have.
func TestReceiversOutside(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*startTimeout)
	defer cancel()
	const address = "10.77.0.102"
	in := start(ctx, t, rig.Options{VIPs: "  - {address: " + address + "/24, interface: eth0, role: replication}\n"})
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	o := &outside{t: t, env: "PGPASSWORD=" + in.Password(pgserver.ReplUser), dir: filepath.Join(in.Dir(), "outside")}
	var err error
	o.bin, err = pgserver.FindBinaries()
	must(err)
	o.net, err = in.Lab.Add("outside", "10.77.0.60/24")
	must(err)
	data, archive := filepath.Join(o.dir, "data"), filepath.Join(o.dir, "archive")
	must(errors.Join(o.bin.Mkdir(o.dir), o.bin.Mkdir(archive)))
	t.Cleanup(func() {
		if t.Failed() || t.Skipped() { // package late skips a test that will be retried
			t.Log(o.log())
		}
	})
	// Without keepalives, a receiver hangs if the address moves during its login. The manual gives the same option.
	connect := []string{"-h", address, "-p", "5432", "-U", pgserver.ReplUser, "-d", "keepalives_idle=10"}
	await.True(t, "the primary has the address", func() bool {
		has, err := in.Host("h1").Net.Has(address)
		return err == nil && has
	})
	o.startStandby(data, append(connect, "-S", "report", "-R", "-C")...)
	o.run("pg_receivewal", append(connect, "-S", "archive", "--create-slot")...)
	o.start(o.command("pg_receivewal", append(connect, "-S", "archive", "-D", archive)...))

	// follow waits until both receivers stream from h and have received its latest WAL.
	follow := func(h *rig.Host) {
		t.Helper()
		must(h.Exec(ctx, "CREATE TABLE IF NOT EXISTS seen (); CREATE TABLE IF NOT EXISTS seen_too ()"))
		await.True(t, "both receive from "+h.Name, func() bool {
			n, err := h.Query(ctx, `SELECT count(*) FROM pg_stat_replication r JOIN pg_replication_slots s ON s.active_pid = r.pid
				WHERE slot_name IN ('report', 'archive') AND write_lsn >= (SELECT pg_current_wal_flush_lsn())`)
			return err == nil && n == "2"
		}, sparingly)
	}
	copied := func(hosts ...string) {
		t.Helper()
		for _, name := range hosts {
			await.True(t, name+" has copies of the slots", func() bool {
				n, err := in.Host(name).Query(ctx, "SELECT count(*) FROM pg_replication_slots WHERE slot_name IN ('report', 'archive')")
				return err == nil && n == "2"
			}, sparingly)
		}
	}
	follow(in.Host("h1"))
	copied("h2", "h3")
	if _, err := in.Host("h1").PCP(ctx, "promote", "h2"); err != nil {
		t.Fatal(err)
	}
	follow(in.Host("h2"))

	// next waits until a server other than before is the primary, and returns it.
	next := func(before string) (h *rig.Host) {
		t.Helper()
		await.True(t, "there is another primary", func() bool {
			nodes, err := in.Nodes(ctx)
			for _, n := range nodes {
				for _, server := range in.Servers() {
					if n.Role == "primary" && n.Status == "up" && strings.HasPrefix(n.Address, server.IP) {
						h = server
					}
				}
			}
			return err == nil && h != nil && h.Name != before
		})
		return h
	}
	copied("h1", "h3")
	must(in.Host("h2").KillServer())
	h := next("h2")
	follow(h)
	must(in.AwaitReady(ctx))
	copied("h1", "h2", "h3")

	// Start a third receiver, which uses no replication slot.
	bare := filepath.Join(o.dir, "bare")
	must(o.bin.Mkdir(bare))
	o.start(o.command("pg_receivewal", append(connect, "-d", "keepalives_idle=10 application_name=bare", "-D", bare)...))
	await.True(t, "it receives", func() bool {
		n, err := h.Query(ctx, "SELECT count(*) FROM pg_stat_replication WHERE application_name = 'bare' AND backend_start < now() - interval '8 s'")
		return err == nil && n == "1" // 8 s lets every agent inspect the slots
	}, sparingly)

	// Cut the primary off from the other members, so that only the outside receivers get its next WAL.
	for _, other := range in.Servers() {
		if other != h {
			must(h.Net.CutFrom(other.Net, netlab.Both))
		}
	}
	must(h.Exec(ctx, "SET synchronous_commit = local; CREATE TABLE lost (); SELECT pg_switch_wal()"))
	after := next(h.Name)
	must(h.Net.Heal())
	awaitProblems(ctx, t, after, true, "receiver_lost "+after.Name)
	await.True(t, "the problem names all three", func() bool {
		all, _ := currentProblems(ctx, t, after)
		return !slices.ContainsFunc([]string{"slot report", "slot archive", "bare at 10.77.0.60"}, func(name string) bool { return !strings.Contains(all[0].Text, name) })
	})

	// Apply the remedy that the manual describes.
	for _, dir := range []string{archive, bare} {
		files, err := filepath.Glob(filepath.Join(dir, "0*"))
		must(err)
		for _, last := range files[len(files)-2:] { // the completed segment and its successor
			must(os.Remove(last))
		}
	}
	o.run("pg_ctl", "stop", "-D", data)
	must(os.RemoveAll(data))
	o.startStandby(data, append(connect, "-S", "report", "-R")...)
	follow(after)
	await.True(t, "nothing is wrong any more", func() bool {
		all, code := currentProblems(ctx, t, after)
		return len(all) == 0 && code == 0
	}, sparingly)
	await.True(t, "the owner of a slot drops it", func() bool {
		return after.Exec(ctx, "SELECT pg_terminate_backend(active_pid), pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = 'archive'") == nil
	})
	for _, h := range in.Servers() {
		await.True(t, "its copy is gone from "+h.Name, func() bool {
			n, err := h.Query(ctx, "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'archive'")
			return err == nil && n == "0"
		})
	}
}
