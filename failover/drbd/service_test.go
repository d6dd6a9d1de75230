package drbd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/drbdpair"
)

var testConfig = Config{Kind: "drbd", Resource: drbdpair.Resource, Mount: "/data", Filesystem: "ext4"}

// serviceOn returns a Service for a simulated host, which calls the Service's handlers as DRBD would.
func serviceOn(h *drbdpair.Host) *Service {
	run := func(_ context.Context, program string, args ...string) (string, error) {
		output, code := h.Run(program, args...)
		switch {
		case code < 0:
			return "", errors.New(program + " has not ended")
		case code > 0:
			return output, &ExitError{Command: strings.Join(append([]string{program}, args...), " "), Code: code, Output: output}
		}
		return output, nil
	}
	s := NewService(testConfig, run, slog.New(slog.DiscardHandler))
	h.Handler = func() int { return FenceCode(s.handle(context.Background(), request{Fence: drbdpair.Resource}).Alone) }
	return s
}

// serve runs s on a socket and returns a client for it.
func serve(t *testing.T, s *Service) Client {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "s")
	in, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx, in) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return Client{Socket: socket}
}

func TestClientTakesTheDisk(t *testing.T) {
	pair := drbdpair.New()
	h := pair.Host(0)
	c := serve(t, serviceOn(h))
	for _, action := range []Action{Promote, Mount} {
		if err := c.Do(t.Context(), action, false); err != nil {
			t.Fatal(err)
		}
	}
	if l, err := c.Look(t.Context()); err != nil || l.Role != Primary || !l.Mounted || !l.inSync() {
		t.Errorf("got %+v, %v; want a mounted primary", l, err)
	}
	other := serve(t, serviceOn(pair.Host(1)))
	if err := other.Do(t.Context(), Promote, false); !errors.Is(err, ErrLater) || !strings.Contains(err.Error(), "Multiple primaries") {
		t.Errorf("a second primary: got %v, want DRBD's refusal", err)
	}
}

// TestOnlyARecordedPromotionFences checks that the fence-peer handler succeeds only during a promotion that a
// majority has recorded.
func TestOnlyARecordedPromotionFences(t *testing.T) {
	pair := drbdpair.New()
	h := pair.Host(1)
	s := serviceOn(h)
	c := serve(t, s)
	h.Handler = func() int {
		alone, err := c.MayGoAlone(t.Context(), drbdpair.Resource)
		if err != nil {
			t.Error(err)
		}
		return FenceCode(alone)
	}
	pair.Cut()
	pair.Notice()
	if err := c.Do(t.Context(), Promote, false); err == nil {
		t.Error("it was promoted, and nobody had recorded that the other disk is out of date")
	}
	if err := c.Do(t.Context(), Promote, true); err != nil {
		t.Error(err)
	}
	if alone, err := c.MayGoAlone(t.Context(), drbdpair.Resource); alone || err != nil {
		t.Errorf("after the promotion: got %t, %v; want no", alone, err)
	}
}

func TestStrangeRequests(t *testing.T) {
	c := serve(t, serviceOn(drbdpair.New().Host(0)))
	if err := c.Do(t.Context(), "rm -rf", false); err == nil || !strings.Contains(err.Error(), "not a valid disk action") {
		t.Errorf("got %v, want a refusal", err)
	}
	if alone, err := c.MayGoAlone(t.Context(), "r1"); alone || err != nil {
		t.Errorf("another resource: got %t, %v; want no", alone, err)
	}
	if err := c.Unfence(t.Context(), "r1"); err == nil || !strings.Contains(err.Error(), "not r1") {
		t.Errorf("unfence-peer of another resource: got %v, want a refusal", err)
	}
	if _, err := (Client{Socket: "/nowhere"}).Look(t.Context()); err == nil || !strings.Contains(err.Error(), "pgproxy disk, which must be running as root") {
		t.Errorf("got %v, want an error that says what does not run", err)
	}
}

// TestMountGivesNoRights checks that the disk is mounted with nosuid and nodev, so that write access to it
// grants no other privileges.
func TestMountGivesNoRights(t *testing.T) {
	var last string
	run := func(_ context.Context, program string, args ...string) (string, error) {
		last = program + " " + strings.Join(args, " ")
		return "", nil
	}
	for options, want := range map[string]string{"": "-o nosuid,nodev ", "defaults,noatime": "-o defaults,noatime,nosuid,nodev "} {
		cfg := testConfig
		cfg.Options = options
		if err := NewDevice(cfg, run).Do(t.Context(), Mount); err != nil || !strings.Contains(last, want) {
			t.Errorf("ran %q with the error %v, want %q", last, err, want)
		}
	}
}

// TestServiceDisconnectsAtShutdown checks which host disconnects DRBD when its Service stops.
func TestServiceDisconnectsAtShutdown(t *testing.T) {
	for _, c := range []struct {
		name                string
		host                int
		shutdown, diskFails bool
		want                bool
	}{
		{name: "the peer shuts down", host: 1, shutdown: true, want: true},
		{name: "only the service stops", host: 1},
		{name: "the owner shuts down", host: 0, shutdown: true},
		{name: "the owner uses the peer's disk", host: 1, shutdown: true, diskFails: true},
	} {
		pair := drbdpair.New()
		owner := serviceOn(pair.Host(0))
		if err := errors.Join(owner.Do(t.Context(), Promote, false), owner.Do(t.Context(), Mount, false)); err != nil {
			t.Fatal(err)
		}
		if c.diskFails {
			pair.Host(0).FailDisk()
		}
		pair.Host(c.host).ShuttingDown = c.shutdown
		t.Run(c.name, func(t *testing.T) { serve(t, serviceOn(pair.Host(c.host))) })
		l, err := owner.Look(t.Context())
		if got := l.Connection != Connected; err != nil || got != c.want || !pair.Host(0).Write() {
			t.Errorf("%s: the owner has %+v, %v; want disconnected = %t, and working writes", c.name, l, err, c.want)
		}
	}
}

// TestUsersOfTheDisk checks that only processes that would outlive the server count as users, and none at a shutdown.
func TestUsersOfTheDisk(t *testing.T) {
	h := drbdpair.New().Host(0)
	s := serviceOn(h)
	s.cfg.Mount = t.TempDir()
	server := filepath.Join(t.TempDir(), "postgres")
	if err := os.Symlink("/bin/sh", server); err != nil {
		t.Fatal(err)
	}
	start := func(program string, args ...string) int {
		cmd := exec.Command(program, args...)
		cmd.Dir = s.cfg.Mount
		in, _ := cmd.StdinPipe()
		out, _ := cmd.StdoutPipe()
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { in.Close(); _ = cmd.Wait() })
		// The echo shows that cat is running.
		_, _ = in.Write([]byte{'x'})
		_, _ = out.Read(make([]byte, 1))
		return cmd.Process.Pid
	}
	start(server, "-c", "cat; true")
	want := fmt.Sprintf("cat (%d)", start("cat"))
	if got := s.handle(t.Context(), request{Users: true}).Users; got != want {
		t.Errorf("users = %q, want %q", got, want)
	}
	h.ShuttingDown = true
	if got := s.handle(t.Context(), request{Users: true}).Users; got != "" {
		t.Errorf("at a shutdown, users = %q, want none", got)
	}
}

func TestConfigurationNamesItsFaults(t *testing.T) {
	for _, c := range []struct {
		cfg  Config
		dir  string
		want string
	}{
		{testConfig, "/data/pg", ""},
		{testConfig, "/data", ""},
		{testConfig, "/var/lib/postgresql/15/main", "mount: agent.data_directory, /var/lib/postgresql/15/main, is not below /data, so it would not be on the DRBD disk"},
		{Config{Kind: "drbd", Resource: "r0", Mount: "/", Filesystem: "ext4"}, "/data", `mount: want the absolute path of a dedicated mount point, got "/"`},
		{Config{Kind: "drbd", Resource: "r0", Mount: "/var/lib/", Filesystem: "ext4"}, "/var/lib/pg", `mount: want the absolute path of a dedicated mount point, got "/var/lib/"`},
		{Config{Kind: "ceph", Resource: "r0", Mount: "/data", Filesystem: "ext4"}, "/data", `kind: want drbd, got "ceph"`},
		{Config{Kind: "drbd", Resource: "all", Mount: "/data", Filesystem: "ext4"}, "/data", `resource: want the name of one resource, as in DRBD's configuration, got "all"`},
		{Config{Kind: "drbd", Resource: "r0", Mount: "/data"}, "/data", `filesystem: want the type of the file system, such as ext4 or xfs, got ""`},
		{Config{Kind: "drbd", Resource: "r0", Mount: "/data", Filesystem: "xfs", Options: "noatime,suid"}, "/data", `options: want mount options such as noatime,discard, without spaces, suid, dev or ro, got "noatime,suid"`},
	} {
		var faults []string
		c.cfg.Validate(c.dir, func(key, format string, args ...any) {
			faults = append(faults, key+": "+fmt.Sprintf(format, args...))
		})
		if got := strings.Join(faults, "\n"); got != c.want {
			t.Errorf("%+v: got %q, want %q", c.cfg, got, c.want)
		}
	}
}

func TestRequestsAreLimited(t *testing.T) {
	c := serve(t, serviceOn(drbdpair.New().Host(0)))
	if _, err := c.MayGoAlone(t.Context(), strings.Repeat("r", maxRequest)); err == nil || !strings.Contains(err.Error(), "longer than 4096 bytes") {
		t.Errorf("a long request: %v", err)
	}

	c = serve(t, serviceOn(drbdpair.New().Host(0)))
	var conn net.Conn
	for i := range maxClients + 1 {
		var err error
		if conn, err = net.Dial("unix", c.Socket); err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if i < maxClients {
			if _, err := conn.Write([]byte(`{"await":true}`)); err != nil {
				t.Fatal(err)
			}
		}
	}
	if got, _ := io.ReadAll(conn); !strings.Contains(string(got), "64 requests open already") {
		t.Errorf("one client too many got %q", got)
	}
}
