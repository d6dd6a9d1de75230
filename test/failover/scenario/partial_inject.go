package scenario

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"regexp"
	"strconv"
	"syscall"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/partial"
)

const (
	// injectTimeout limits the time to inject one fault and verify its effect.
	injectTimeout = 20 * time.Second
	// raftEntries is a number of entries that is large enough to make the Raft log file grow.
	raftEntries = 60
	// longestStall is the time after which a stalled disk resumes automatically. It is longer than any round.
	longestStall = 5 * time.Minute
)

// repair undoes a fault.
type repair func(context.Context) error

// inject causes a fault and verifies that it has taken effect. If it returns a repair, the caller must run it, even
// after an error.
func (r *partialRound) inject(ctx context.Context, f partial.Fault) (repair, error) {
	ctx, cancel := context.WithTimeout(ctx, injectTimeout)
	defer cancel()
	switch h := r.hosts[f.Host]; f.Kind {
	case partial.Credential:
		if f.Part == partial.Secret {
			return r.setWrongSecret(ctx, h)
		}
		return r.setWrongPassword(ctx, h, rig.Credential(f.Part))
	case partial.Process:
		return func(context.Context) error { return h.ThawServer() }, h.StopProcesses(ctx, r.title(f))
	case partial.Link:
		return r.blockLink(ctx, f)
	case partial.Directory:
		return r.breakDisk(ctx, h, f)
	case partial.SharedMemory:
		return deleteSharedMemory(ctx, h)
	case partial.Network:
		return breakNetwork(ctx, h, f)
	case partial.KindUnknown, partial.Harmless, partial.Crash:
	}
	panic("BUG: a fault is not a partial failure")
}

// title returns a regular expression that matches the titles of the PostgreSQL processes that the fault
// suspends.
func (r *partialRound) title(f partial.Fault) *regexp.Regexp {
	pattern := f.Part
	switch f.Part {
	case "bgwriter":
		pattern = "background writer"
	case partial.Backends:
		pattern = "(" + pgserver.AppUser + "|" + pgserver.MonitorUser + "|" + pgserver.Superuser + ") "
	case partial.WALSender:
		pattern = "walsender " + pgserver.ReplUser + " " + regexp.QuoteMeta(r.hosts[f.Peer].IP+"(")
	}
	return regexp.MustCompile("^" + pattern)
}

// blockLink drops the packets in one direction of a link, and verifies that the filter rule blocks a
// connection attempt.
func (r *partialRound) blockLink(ctx context.Context, f partial.Fault) (repair, error) {
	to := r.hosts[f.Peer]
	if f.Part == partial.AllPorts {
		return dropPackets(ctx, r.Client, to, 0, f.How)
	}
	port, err := strconv.Atoi(f.Part)
	if err != nil {
		return nil, fmt.Errorf("read port: %w", err)
	}
	if f.Host != partial.Client {
		return dropPackets(ctx, r.hosts[f.Host].Net, to, port, f.How)
	}
	sources := []*netlab.Host{r.Client}
	for _, h := range r.Hosts {
		if h != to {
			sources = append(sources, h.Net)
		}
	}
	var repairs []repair
	undo := func(ctx context.Context) (err error) {
		for _, one := range repairs {
			err = errors.Join(err, one(ctx))
		}
		return err
	}
	for _, from := range sources {
		one, err := dropPackets(ctx, from, to, port, f.How)
		if one != nil {
			repairs = append(repairs, one)
		}
		if err != nil {
			return undo, err
		}
	}
	return undo, nil
}

// dropPackets drops either the packets to a port of a host or the replies from that port. Port 0 means all
// traffic.
func dropPackets(ctx context.Context, from *netlab.Host, to *rig.Host, port int, how string) (repair, error) {
	dialed := cmp.Or(port, rig.ProxyPort)
	drop := from.BlockRequests
	if how == partial.Replies {
		drop = from.BlockReplies
	}
	block, err := drop(to.Net, port)
	if err != nil {
		return nil, err
	}
	return func(context.Context) error { return block.Remove() }, await.Poll(ctx, "the link drops packets", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		defer cancel()
		if conn, err := from.DialContext(ctx, "tcp", net.JoinHostPort(to.IP, strconv.Itoa(dialed))); err == nil {
			return errors.Join(errors.New("a connection was made"), conn.Close())
		}
		dropped, err := block.Dropped()
		if err == nil && !dropped {
			err = errors.New("the rule has dropped nothing")
		}
		return err
	})
}

// breakDisk makes the disk that holds the fault's directory full, read-only or stalled.
func (r *partialRound) breakDisk(ctx context.Context, h *rig.Host, f partial.Fault) (repair, error) {
	disk := map[string]*rig.Disk{partial.DataDir: h.Disks.Member, partial.PGData: h.Disks.Data, partial.WAL: h.Disks.WAL}[f.Part]
	var undo repair
	var err error
	switch f.How {
	case partial.Full:
		undo, err = func(context.Context) error { return disk.Free() }, disk.Fill()
	case partial.ReadOnly:
		undo, err = func(ctx context.Context) error { return h.Reboot(ctx, disk) }, disk.MakeReadOnly()
	default:
		thaw, err := disk.Stall(longestStall)
		if err != nil {
			return nil, err
		}
		undo = func(context.Context) error { return thaw() }
	}
	if err == nil {
		r.useDisk(ctx, f)
	}
	return undo, err
}

// useDisk triggers a write to the broken disk, which would otherwise happen only at some later time. The data
// directory needs no trigger, because the writer extends a table every second. Errors are ignored, because
// either fault of the round may make these commands fail.
func (r *partialRound) useDisk(ctx context.Context, f partial.Fault) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	switch {
	case f.Part == partial.WAL && f.How == partial.Full: // the next WAL segment needs disk space
		_ = r.Primary.Exec(ctx, "SELECT pg_switch_wal()")
	case f.Part == partial.DataDir: // "failover on" changes nothing, but appends to the Raft log
		for i := 0; i < raftEntries && ctx.Err() == nil; i++ {
			_, _ = r.Leader.PCP(ctx, "failover", "on")
		}
	}
}

// deleteSharedMemory deletes the server's dynamic shared memory segments, as systemd-logind does with RemoveIPC=yes.
// The same session terminates the application's sessions, because the pools would hide the fault from the writer.
func deleteSharedMemory(ctx context.Context, h *rig.Host) (repair, error) {
	refuses := func(err error) bool {
		pg, ok := errors.AsType[*pgconn.PgError](err)
		return ok && pgerrcode.IsSystemError(pg.Code)
	}
	undo := func(ctx context.Context) error {
		if refuses(h.Exec(ctx, "SELECT")) { // only a restart creates the segments again
			return h.KillServer()
		}
		return nil
	}
	if err := h.Exec(ctx, "COPY (SELECT WHERE false) TO PROGRAM 'rm pg_dynshmem/mmap.*';"+
		"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '"+pgserver.AppUser+"'"); err != nil {
		return undo, err
	}
	if err := h.Exec(ctx, "SELECT"); !refuses(err) {
		return undo, fmt.Errorf("a login has returned %q, want an error of class 58", fmt.Sprint(err))
	}
	return undo, nil
}

// setWrongSecret restarts a member with a secret that differs from that of the other members. stayedOut
// verifies the effect later.
func (r *partialRound) setWrongSecret(ctx context.Context, h *rig.Host) (repair, error) {
	restart := func(ctx context.Context) error {
		if err := pgserver.Signal(h.MemberProcesses(), syscall.SIGTERM); err != nil {
			return err
		}
		select {
		case <-h.MemberEnded():
			return h.StartMember()
		case <-ctx.Done():
			return fmt.Errorf("stop pgproxy on %s: %w", h.Name, ctx.Err())
		}
	}
	undo := func(ctx context.Context) error {
		return errors.Join(h.RestoreCredential(rig.MembersSecret), restart(ctx))
	}
	if err := errors.Join(h.SpoilCredential(rig.MembersSecret), restart(ctx)); err != nil {
		return undo, err
	}
	r.outcasts = append(r.outcasts, h)
	return undo, nil
}

// stayedOut returns an error if a member with a wrong secret is part of the majority. A member needs time to
// join, so stayedOut is called just before the repair.
func (r *partialRound) stayedOut(ctx context.Context) error {
	for _, h := range r.outcasts {
		if hasMajority(ctx, h) {
			return fmt.Errorf("%s is part of the majority with a wrong secret", h.Name)
		}
	}
	return nil
}

// setWrongPassword makes a member reload its configuration with a wrong password, and terminates the sessions
// that its host opened with the correct one. It verifies that a server rejects the next login.
func (r *partialRound) setWrongPassword(ctx context.Context, h *rig.Host, which rig.Credential) (repair, error) {
	undo := func(context.Context) error { return errors.Join(h.RestoreCredential(which), h.ReloadMember()) }
	user := pgserver.MonitorUser
	if which == rig.ReplicationPassword {
		user = pgserver.ReplUser
	}
	before := r.rejectedLogins(h, user)
	if err := h.SpoilCredential(which); err != nil {
		return undo, err
	}
	if _, err := h.PCP(ctx, "reload"); err != nil {
		return undo, err
	}
	if user == pgserver.ReplUser && h == r.Primary {
		return undo, nil // a primary uses this password only after it has been replaced
	}
	terminate := fmt.Sprintf("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '%s' AND client_addr = '%s'", user, h.IP)
	return undo, await.Poll(ctx, "a server rejects the password", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		if r.rejectedLogins(h, user) > before {
			return nil
		}
		errs := []error{errors.New("no server log has a rejected login")}
		for _, server := range r.Servers() {
			errs = append(errs, server.Exec(ctx, terminate))
		}
		return errors.Join(errs...)
	}, await.Every(attemptPause))
}

// rejectedLogins returns the number of failed logins of a user from a host, according to the server logs.
func (r *partialRound) rejectedLogins(from *rig.Host, user string) int {
	line := regexp.MustCompile(regexp.QuoteMeta(" "+from.IP+" ") + `.*password authentication failed for user "` + user + `"`)
	n := 0
	for _, h := range r.Servers() {
		for _, path := range h.Logs()[1:] {
			content, _ := os.ReadFile(path) // a missing file counts as empty
			n += len(line.FindAllIndex(content, -1))
		}
	}
	return n
}
