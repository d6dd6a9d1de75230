package settings

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// memoryFile is postgresql.auto.conf in memory. ALTER SYSTEM refuses the value "invalid".
type memoryFile struct {
	mu sync.Mutex
	autoconf.Entries
	tries      int
	overridden string
}

func (f *memoryFile) Read() (autoconf.Entries, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.Entries), nil
}

func (f *memoryFile) Overridden(name string) bool { return name == f.overridden }

func (f *memoryFile) Write(_ string, changes ...autoconf.Entries) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.Copy(f.Entries, changes[0])
	maps.DeleteFunc(f.Entries, func(_ string, e autoconf.Entry) bool { return !e.Set })
	return nil
}

func (f *memoryFile) Revert(_ context.Context, previous autoconf.Entries) error {
	return f.Write("", previous)
}

func (f *memoryFile) Try(_ context.Context, _ query.Conn, changes autoconf.Entries, record func(autoconf.Entries) error) error {
	f.tries++
	now, _ := f.Read()
	if err := record(now.Of(changes)); err != nil {
		return err
	}
	for _, name := range changes.Names() {
		if changes[name].Value == "invalid" {
			return &pgconn.PgError{SeverityUnlocalized: "ERROR", Code: pgerrcode.InvalidParameterValue}
		}
		_ = f.Write("", autoconf.Entries{name: changes[name]})
	}
	return nil
}

func (f *memoryFile) has(value string) bool {
	now, _ := f.Read()
	return slices.Contains(slices.Collect(maps.Values(now)), autoconf.Value(value))
}

// fakeSession belongs to a server that never restarts, and that reloads its configuration between any two queries.
type fakeSession struct{ reloads int }

func (s *fakeSession) Close(context.Context) error { return nil }

func (s *fakeSession) Run(_ context.Context, sql string) ([]*pgconn.Result, error) {
	value := "started"
	if s.reloads++; sql != local.StartTimeQuery {
		value = strconv.Itoa(s.reloads)
	}
	return []*pgconn.Result{{Rows: [][][]byte{{[]byte(value)}}}}, nil
}

// host is a Keeper whose server refuses logins while a setting has the value "fatal", and has no free connection
// while one has the value "busy".
type host struct {
	*Keeper
	t    *testing.T
	file *memoryFile
	doc  *cluster.Shared
}

func newHost(t *testing.T) *host {
	h := &host{t: t, file: &memoryFile{Entries: autoconf.Set("own_setting", "own")}, doc: &cluster.Shared{Values: map[string]string{}}}
	h.Keeper = New(Deps{
		Managed: true, RecordFile: filepath.Join(t.TempDir(), "record.json"), Conn: new(fakeSession), AutoConf: h.file,
		DataDir: func() string { return "" }, Log: slog.New(slog.DiscardHandler),
		Connect: func(context.Context) (Session, error) {
			if h.file.has("fatal") {
				return nil, &pgconn.PgError{SeverityUnlocalized: "FATAL", Code: pgerrcode.UndefinedFile}
			} else if h.file.has("busy") {
				return nil, &pgconn.PgError{SeverityUnlocalized: "FATAL", Code: pgerrcode.TooManyConnections}
			}
			return new(fakeSession), nil
		},
		RestartSettings: func(context.Context) (map[string]bool, error) { return map[string]bool{"shared_buffers": true}, nil },
		Shared:          func() *cluster.Shared { return h.doc },
		Changed:         func() <-chan struct{} { return nil }, Nudge: func() {}, Idle: func() bool { return true },
	})
	h.Load()
	return h
}

// share makes the next revision. A change without "=" removes a setting.
func (h *host) share(changes ...string) {
	h.doc = &cluster.Shared{Revision: h.doc.Revision + 1, Values: maps.Clone(h.doc.Values)}
	for _, change := range changes {
		key, value, set := strings.Cut(cluster.PostgresPrefix+change, "=")
		if h.doc.Values[key], h.doc.Changed = value, append(h.doc.Changed, key); !set {
			delete(h.doc.Values, key)
		}
	}
}

// runFor runs the Keeper for a span of the bubble's time.
func (h *host) runFor(d time.Duration) {
	ctx, cancel := context.WithTimeout(h.t.Context(), d)
	defer cancel()
	h.Run(ctx)
}

// expect compares the file, as a list of NAME=VALUE, and the rejections, as a list of STEP:NAME.
func (h *host) expect(wantFile, wantRejected string) {
	h.t.Helper()
	var file, rejected []string
	for _, name := range h.file.Names() {
		file = append(file, name+"="+h.file.Entries[name].Value)
	}
	for _, r := range h.Report().Rejected {
		rejected = append(rejected, string(r.Step)+":"+strings.Join(r.Settings, ","))
	}
	if strings.Join(file, " ") != wantFile || strings.Join(rejected, " ") != wantRejected {
		h.t.Errorf("the file has %q and the rejections are %q, want %q and %q", file, rejected, wantFile, wantRejected)
	}
}

// TestRejectedValueIsNotRetried checks that only the culprit of a revision is undone, and that it is not tried again
// soon, unless an operator repeats it.
func TestRejectedValueIsNotRetried(t *testing.T) {
	for value, step := range map[string]string{"fatal": "login", "invalid": "value"} {
		synctest.Test(t, func(t *testing.T) {
			h := newHost(t)
			h.share("harmless=1", "own_setting="+value)
			h.runFor(time.Second / 2)
			h.expect("harmless=1 own_setting=own", step+":own_setting")
			tries := h.file.tries
			if h.runFor(valueRetryInterval / 2); h.file.tries != tries {
				t.Errorf("%s: %d more tries, want none", value, h.file.tries-tries)
			}
			h.share("own_setting=" + value)
			if h.runFor(valueRetryInterval / 2); h.file.tries != tries+1 {
				t.Errorf("%s: %d tries after the operator's repetition, want 1", value, h.file.tries-tries)
			}
			h.share("own_setting", "harmless")
			h.runFor(time.Minute)
			h.expect("own_setting=own", "")
		})
	}
}

// TestPassingFailureIsRetried checks that a full server causes an undo and a later attempt, but no rejection.
func TestPassingFailureIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t)
		h.share("own_setting=busy")
		h.runFor(2*retryInterval + retryInterval/2)
		h.expect("own_setting=own", "")
		if h.file.tries != 3 || h.Report().Revision != 0 {
			t.Errorf("%d tries, and revision %d is reported; want 3 and 0", h.file.tries, h.Report().Revision)
		}
	})
}

// TestInterruptedChangeIsUndone checks that a new process undoes an unverified value, although it cannot log in.
func TestInterruptedChangeIsUndone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t)
		if err := h.write(t.Context(), new(fakeSession), autoconf.Set("own_setting", "fatal")); err != nil {
			t.Fatal(err)
		}
		h.expect("own_setting=fatal", "")
		deps := h.deps
		deps.Idle = func() bool { return false }
		h.Keeper = New(deps)
		h.Load()
		h.runFor(time.Second / 2)
		h.expect("own_setting=own", "")
	})
}

func TestOverriddenSettingWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t)
		h.file.overridden = "own_setting"
		h.share("harmless=1", "own_setting=shared")
		h.runFor(time.Minute)
		h.expect("harmless=1 own_setting=own", "")
		h.file.overridden = ""
		h.runFor(time.Minute)
		h.expect("harmless=1 own_setting=shared", "")
	})
}

// TestFailedStart checks that a value is undone only if the start fails repeatedly with it, and succeeds without it.
func TestFailedStart(t *testing.T) {
	errStart := errors.New("the server has exited")
	for name, tt := range map[string]struct {
		fails          func(h *host, retry bool) bool
		err            error
		file, rejected string
	}{
		"with the value": {func(h *host, _ bool) bool { return h.file.has("1TB") }, nil, "harmless=1 own_setting=own", "start:shared_buffers"},
		"once":           {func(_ *host, retry bool) bool { return !retry }, nil, "harmless=1 own_setting=own shared_buffers=1TB", ""},
		"always":         {func(*host, bool) bool { return true }, errStart, "harmless=1 own_setting=own shared_buffers=1TB", ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newHost(t)
				h.share("harmless=1", "shared_buffers=1TB")
				h.runFor(time.Minute)
				err := h.GuardStart(t.Context(), func(retry bool) error {
					if tt.fails(h, retry) {
						return errStart
					}
					return nil
				})
				if !errors.Is(err, tt.err) {
					t.Errorf("GuardStart() = %v, want %v", err, tt.err)
				}
				h.expect(tt.file, tt.rejected)
			})
		})
	}
}

// TestOnlyHarmlessAttemptsAreRepeated checks that the agent keeps trying a value that ALTER SYSTEM refuses, but none that
// prevents logins.
func TestOnlyHarmlessAttemptsAreRepeated(t *testing.T) {
	for value, want := range map[string]struct {
		tries    int
		rejected string
	}{"fatal": {1, "login:own_setting"}, "invalid": {3, "value:own_setting"}} {
		synctest.Test(t, func(t *testing.T) {
			h := newHost(t)
			h.share("own_setting=" + value)
			if h.runFor(valueRetryInterval * 5 / 2); h.file.tries != want.tries {
				t.Errorf("%s: %d tries, want %d", value, h.file.tries, want.tries)
			}
			h.expect("own_setting=own", want.rejected)
		})
	}
}

// TestMissingProgram checks that the agent undoes only the setting whose program the host lacks, says so without a
// secret, and applies the setting once the program is installed.
func TestMissingProgram(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, tool := newHost(t), filepath.Join(t.TempDir(), "tool")
		command := tool + " --key=hunter2-secret %f"
		h.share("harmless=1", "shared_buffers=1GB", "restore_command="+command)
		h.runFor(time.Minute)
		if err := h.GuardStart(t.Context(), func(bool) error {
			if h.file.has(command) {
				return errors.New("FATAL: could not restore file with " + command)
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		h.runFor(time.Hour)
		h.expect("harmless=1 own_setting=own shared_buffers=1GB", "start:restore_command")
		got := h.Report().Rejected[0].Explain(new(cluster.State))
		if !strings.Contains(got, "lacks the program "+tool) || !strings.Contains(got, "FATAL: could not restore file") || strings.Contains(got, "hunter2") {
			t.Errorf("the problem is %q, want the program and the server's error, but no secret", got)
		}
		if err := os.WriteFile(tool, nil, 0o755); err != nil {
			t.Fatal(err)
		}
		h.runFor(2 * checkInterval)
		h.expect("harmless=1 own_setting=own restore_command="+command+" shared_buffers=1GB", "")
	})
}
