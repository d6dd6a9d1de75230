package storage

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// TestMoveWithUsersAndLogins checks that a process in the mount point prevents a move, and that a login waits during one.
func TestMoveWithUsersAndLogins(t *testing.T) {
	pgtest.Long(t)
	s := startModelCluster(t, false)
	s.await("h1")
	s.awaitDisksInSync()
	user := exec.CommandContext(t.Context(), "sleep", "600")
	user.Dir = mountOf(s.Hosts[0])
	s.must(user.Start())
	out, err := s.Hosts[2].PCP(t.Context(), "promote", "h2")
	if want := fmt.Sprintf("other processes use the DRBD disk of h1: sleep (%d); end them", user.Process.Pid); err == nil || !strings.Contains(fmt.Sprint(out, err), want) {
		t.Fatalf("promote printed %q and returned %v, want an error with %q", out, err, want)
	}
	s.checkStillOwner(0)
	s.must(user.Process.Kill())
	_ = user.Wait() // reports the signal

	// No member has cached a new role.
	login := s.ClientConfig(s.VIP, rig.ProxyPort, time.Minute)
	login.User = "newcomer"
	s.must(s.Hosts[0].Exec(t.Context(), fmt.Sprintf("CREATE ROLE newcomer LOGIN PASSWORD '%s'", login.Password)))
	s.mountTime.Store(int64(3 * time.Second))
	moved := make(chan error, 1)
	go func() {
		_, err := s.Hosts[2].PCP(t.Context(), "promote", "h2")
		moved <- err
	}()
	await.True(t, "the server has stopped", func() bool { return !s.Hosts[0].ServerRuns() })
	conn, err := pgx.ConnectConfig(t.Context(), login)
	if err != nil {
		t.Fatalf("the first login of a role during a move: %v, want success", err)
	}
	s.must(conn.Close(t.Context()), <-moved)
}

// TestFullDiskCausesNoMove crashes a server whose disk is full, and then frees the space.
func TestFullDiskCausesNoMove(t *testing.T) {
	pgtest.Long(t)
	s := startModelCluster(t, false)
	s.await("h1")
	s.awaitDisksInSync()
	ballast, err := os.Create(filepath.Join(s.disk, "ballast"))
	s.must(err)
	defer ballast.Close()
	// Each start frees some space, so the test fills the disk again and repeats the crash.
	block := make([]byte, 1<<20)
	await.Until(t, "status names the full disk", func(ctx context.Context) error {
		for full := error(nil); full == nil; {
			_, full = ballast.Write(block)
		}
		_ = s.Hosts[0].KillServer() // fails if the server is not running
		status, _ := s.Hosts[2].PCP(ctx, "status")
		if want := "is full, and the other host would get the same disk"; !strings.Contains(status, want) {
			return fmt.Errorf("status says\n%s\nwant %q", status, want)
		}
		return nil
	}, await.Every(time.Second))

	s.must(ballast.Truncate(0))
	w := write(t, s.connect)
	awaitWrite(t, w)
	w.Finish(0)
	s.checkStillOwner(0)
	if events, err := s.Hosts[2].PCP(t.Context(), "events"); err != nil || strings.Contains(events, "takes over") {
		t.Errorf("the events are\n%s%v\nwant no move", events, err)
	}
}
