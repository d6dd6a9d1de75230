package agent

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion/exhaustiontest"
)

// writeProgram writes an executable shell script.
func writeProgram(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+text), 0o700); err != nil {
		t.Fatal(err)
	}
}

// cleanControl is a script that prints the pg_controldata output of a cleanly shut down primary.
const cleanControl = `cat <<END
Database cluster state:               shut down
Database system identifier:           7
Latest checkpoint location:           0/3000028
Latest checkpoint's REDO location:    0/3000028
Latest checkpoint's TimeLineID:       1
Minimum recovery ending location:     0/0
Min recovery ending loc's timeline:   0
Bytes per WAL segment:                16777216
wal_log_hints setting:                on
Data page checksum version:           0
max_connections setting:              100
max_worker_processes setting:         8
max_wal_senders setting:              10
max_prepared_xacts setting:           0
max_locks_per_xact setting:           64
END
`

// newRewindAgent returns the agent of a stopped server, its data directory, and a function that runs the
// rewind. program writes the fake pg_rewind. confirm is called after the dry run.
func newRewindAgent(t *testing.T, program func(path string), confirm func(data, program string) error) (a *Agent, data string, run func() error) {
	t.Helper()
	bin, data := t.TempDir(), t.TempDir()
	writeProgram(t, filepath.Join(bin, "pg_controldata"), cleanControl)
	rewind := filepath.Join(bin, "pg_rewind")
	program(rewind)
	if err := os.WriteFile(filepath.Join(data, "PG_VERSION"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	state := &cluster.State{Primary: "h1", Timeline: 2}
	a = assemble(Config{DataDirectory: data, BinDirectory: bin}, Deps{
		Backend: "h2", State: func() *cluster.State { return state },
		Bounds:  func() Bounds { return Bounds{} },
		Confirm: func(context.Context, string) error { return confirm(data, rewind) },
	}, t.TempDir())
	return a, data, func() error {
		return a.rewindFiles(t.Context(), &task{state: state}, &cluster.Backend{Name: "h1", Address: "127.0.0.1:1"})
	}
}

// TestRewindNotStarted checks that the server is not rebuilt if pg_rewind could not be started, because
// nothing has changed.
func TestRewindNotStarted(t *testing.T) {
	succeeds := func(path string) { writeProgram(t, path, "exit 0\n") }
	for name, confirm := range map[string]func(data, program string) error{
		"the program is not run":   func(_, program string) error { return os.Chmod(program, 0) },
		"the server is not marked": func(data, _ string) error { return os.Chmod(data, 0o500) },
	} {
		a, data, run := newRewindAgent(t, succeeds, confirm)
		if err := run(); !errors.Is(err, syscall.EACCES) {
			t.Errorf("%s: %v", name, err)
		}
		if now, err := a.files.read(data); err != nil || now.Marker {
			t.Errorf("%s: it counts as half rewound: %+v, %v", name, now, err)
		}
		if err := os.Chmod(data, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	a, _, _ := newRewindAgent(t, succeeds, nil)
	err := exhaustiontest.WithoutDescriptors(t, func() error {
		return finalUnlessFull(a.runRewind(t.Context(), &task{}, &cluster.Backend{Address: "127.0.0.1:1"}))
	})
	if _, final := errors.AsType[*finalError](err); final || !errors.Is(err, syscall.EMFILE) {
		t.Errorf("without a file descriptor: final %t, %v", final, err)
	}
}

// TestConfigurationOfRewound checks that a completed rewind is not wasted if the server's configuration
// cannot be restored immediately.
func TestConfigurationOfRewound(t *testing.T) {
	a, data, run := newRewindAgent(t, func(path string) {
		writeProgram(t, path, `case "$*" in *--dry-run*) ;; *) chmod 500 "$(cat `+path+`.data)" ;; esac`)
	}, func(data, program string) error { return os.WriteFile(program+".data", []byte(data), 0o600) })
	if err := os.MkdirAll(a.files.configurationCopy(), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(a.files.configurationCopy(), "postgresql.conf"), []byte("port = 1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	defer close(ended)
	go func() { // make the directory writable again later
		for tick := time.NewTicker(inspectInterval / 2); ; {
			select {
			case <-tick.C:
				_ = os.Chmod(data, 0o700)
			case <-ended:
				return
			}
		}
	}()
	if err := run(); err != nil {
		t.Fatal(err)
	}
	if own, err := os.ReadFile(filepath.Join(data, "postgresql.conf")); string(own) != "port = 1\n" {
		t.Errorf("its configuration is %q, %v", own, err)
	}
}

// TestRewindWithoutSource checks that a rewind is retried, and not replaced with a rebuild, while its source
// is unreachable.
func TestRewindWithoutSource(t *testing.T) {
	const lost = `pg_rewind: error: connection to server at "10.77.0.12", port 5432 failed: timeout expired`
	for _, first := range []string{
		"could not fetch file list: could not receive data from server: Connection timed out",
		"could not fetch file list: SSL SYSCALL error: Connection timed out",
		// the archive may have this file
		`could not open file "/d/pg_wal/000000010000000000000003": No such file or directory`,
	} {
		_, _, run := newRewindAgent(t, func(path string) {
			writeProgram(t, path, "case \"$*\" in *--restore-target-wal*) echo '"+lost+"' ;; *) echo '"+first+"' ;; esac\nexit 1\n")
		}, nil)
		err := run()
		if _, final := errors.AsType[*finalError](err); final || err == nil {
			t.Errorf("after %q: final %t, %v", first, final, err)
		}
	}
}

// TestArchiveOutOfReach checks that a connection error of restore_command is not attributed to the source
// server. The agent falls back to a rebuild, which needs no archive.
func TestArchiveOutOfReach(t *testing.T) {
	_, _, run := newRewindAgent(t, func(path string) {
		writeProgram(t, path, "case \"$*\" in *--restore-target-wal*) echo 'fetch: could not connect to archive' ;; esac\n"+
			"echo 'pg_rewind: error: could not find previous WAL record at 0/3000028'\nexit 1\n")
	}, nil)
	err := run()
	if _, final := errors.AsType[*finalError](err); !final {
		t.Errorf("it is tried for ever: %v", err)
	}
}

// TestRewoundToItsEnd checks that a rewind counts as finished only once standby.signal exists. The
// directory's permissions alone do not prove it, because a container may reset them and older releases did
// not change them.
func TestRewoundToItsEnd(t *testing.T) {
	data, f := tree(t, "PG_VERSION", "backup_label"), files{dir: t.TempDir()}
	if err := f.mark(data, marker{}); err != nil {
		t.Fatal(err)
	}
	for _, whole := range []bool{false, true} {
		if whole {
			if err := datadir.SetSignal(data, true); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := f.read(data); err != nil || got.Rewound != whole || !got.Marker {
			t.Errorf("whole %t: %+v, %v", whole, got, err)
		}
	}
}
