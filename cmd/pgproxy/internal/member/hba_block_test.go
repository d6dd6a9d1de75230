package member

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/hbablock"
)

// A keptServer stands for the server of a blockKeeper, and for the members of its cluster.
type keptServer struct {
	t   *testing.T
	dir string

	sync.Mutex
	members   []string
	runs      bool
	reloadErr error
	invalid   string // place of an error in the file
	known     string // value of invalid when the agent has last read the file
	readAt    time.Time
	reloads   int
	loaded    string // content of the file at the last successful reload
}

func blockFor(members ...string) string {
	return hbablock.New(nil, "host all all "+hbablock.Address+" md5", members, nil)
}

// newKeptServer returns a server that has loaded a block for 10.0.0.1, in a cluster that now has 10.0.0.2 too.
func newKeptServer(t *testing.T) *keptServer {
	s := &keptServer{t: t, dir: t.TempDir(), members: []string{"10.0.0.1", "10.0.0.2"}, loaded: blockFor("10.0.0.1")}
	if err := os.WriteFile(s.file(), []byte(s.loaded), 0o600); err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *keptServer) file() string { return filepath.Join(s.dir, "pg_hba.conf") }

func (s *keptServer) locked(f func()) {
	s.Lock()
	defer s.Unlock()
	f()
}

// keeper returns a keeper for the server.
func (s *keptServer) keeper() *blockKeeper {
	return &blockKeeper{
		hosts:   func() (hosts []string) { s.locked(func() { hosts = s.members }); return hosts },
		settled: func() (runs bool) { s.locked(func() { runs = s.runs }); return runs },
		reload: func() error {
			s.Lock()
			defer s.Unlock()
			text, err := os.ReadFile(s.file())
			if s.reloads++; s.reloadErr == nil && s.invalid == "" {
				s.loaded = string(text)
			}
			return errors.Join(err, s.reloadErr)
		},
		invalidLine: func() (place string, at time.Time) {
			s.locked(func() { place, at = s.known, s.readAt })
			return place, at
		},
		changed: func() <-chan struct{} { return nil }, file: s.file, findEarlier: func() string { return "" }, findUnit: func() string { return "" },
		marker: filepath.Join(s.dir, reloadDueFile), log: slog.New(slog.DiscardHandler), requests: make(chan chan struct{}),
	}
}

// start runs k until stop is called.
func (s *keptServer) start(k *blockKeeper) (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = k.run(ctx) }) // run never fails
	return func() { cancel(); running.Wait() }
}

// wantLoaded checks for which members the server has loaded the block.
func (s *keptServer) wantLoaded(when string, members ...string) {
	s.t.Helper()
	s.Lock()
	defer s.Unlock()
	if want := blockFor(members...); s.loaded != want {
		s.t.Errorf("%s, the server has loaded\n%swant\n%s", when, s.loaded, want)
	}
}

func TestBlockIsUpdatedBeforeServing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newKeptServer(t)
		k := s.keeper()
		defer s.start(k)()
		time.Sleep(time.Minute)
		s.wantLoaded("while a rebuild may replace the file", "10.0.0.1")
		k.updateNow(t.Context())
		s.wantLoaded("before the start", "10.0.0.1", "10.0.0.2")

		// A promotion must not wait for blockInterval if the file has been overwritten.
		if err := os.WriteFile(s.file(), []byte(blockFor()), 0o600); err != nil {
			t.Fatal(err)
		}
		s.locked(func() { s.loaded = blockFor() })
		k.updateNow(t.Context())
		s.wantLoaded("before the promotion", "10.0.0.1", "10.0.0.2")
	})
}

func TestHangingBlockDelaysNoPromotion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, release := newKeptServer(t), make(chan struct{})
		k := s.keeper()
		k.file = func() string { <-release; return s.file() }
		defer s.start(k)()
		defer close(release)
		for range 2 { // the second request finds the keeper busy
			began := time.Now()
			if k.updateNow(t.Context()); time.Since(began) != blockWait {
				t.Errorf("updateNow took %v, want %v", time.Since(began), blockWait)
			}
		}
	})
}

func TestReloadOfBlockOutlastsTheMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newKeptServer(t)
		s.runs, s.reloadErr = true, errors.New("no signal")
		k := s.keeper()
		stop := s.start(k)
		synctest.Wait()
		stop()
		if failure, _ := k.findings(); !strings.Contains(failure, "no signal") {
			t.Errorf("the failure is %q, want the error of the reload", failure)
		}
		s.reloadErr = nil
		defer s.start(s.keeper())()
		synctest.Wait()
		s.wantLoaded("after the member's restart", "10.0.0.1", "10.0.0.2")
	})
}

func TestInvalidLineDelaysTheBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newKeptServer(t)
		s.runs, s.invalid = true, "line 7"
		k := s.keeper()
		defer s.start(k)()
		// expect lets the agent read the file twice, and checks the keeper's report.
		expect := func(want string, reloads int) {
			t.Helper()
			for range 2 {
				time.Sleep(time.Minute)
				s.locked(func() { s.known, s.readAt = s.invalid, time.Now() })
			}
			time.Sleep(time.Minute)
			s.Lock()
			defer s.Unlock()
			if got, _ := k.findings(); !strings.Contains(got, want) || (got == "") != (want == "") || s.reloads != reloads {
				t.Errorf("got the failure %q after %d reloads, want %q after %d", got, s.reloads, want, reloads)
			}
		}
		expect("line 7", 1)
		s.wantLoaded("with the error", "10.0.0.1")
		s.locked(func() { s.invalid = "" })
		expect("", 2)
		s.wantLoaded("after the repair", "10.0.0.1", "10.0.0.2")

		// The keeper reloads only for its own changes, and ignores a file without the block.
		s.locked(func() { s.invalid = "line 8" })
		expect("line 8", 2)
		s.locked(func() { s.invalid = "" })
		expect("", 2)
		if err := os.WriteFile(s.file(), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		s.locked(func() { s.invalid = "line 1" })
		expect("", 2)
	})
}
