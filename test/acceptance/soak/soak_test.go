package soak

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

var (
	length  = flag.Duration("length", 10*time.Minute, "duration of the run")
	seed    = flag.Uint64("seed", 1, "seed for the order of the changes")
	clients = flag.Int("clients", 200, "number of clients of pgproxy; the same number connect directly")
	every   = flag.Duration("every", 20*time.Second, "interval between changes")
)

// drivers lists the drivers, among which the clients are divided equally. A quarter of the clients are
// listeners.
var drivers = []string{"pgx", "node", "psycopg", "psycopg2"}

// A share describes the clients of one driver on one side, which is either "direct" or "proxy".
type share struct {
	Driver    string  `json:"driver"`
	Role      string  `json:"role"` // side and driver, such as "proxy_pgx"
	Port      int     `json:"port"`
	Clients   int     `json:"clients"`
	Listeners int     `json:"listeners"` // how many of the clients use LISTEN
	Pace      float64 `json:"pace"`      // mean pause between a client's operations, in seconds
	Passwords string  `json:"passwords"` // directory with a password file for each role
}

// An event is an error or notification that a client reports, as one line of JSON.
type event struct {
	Client string `json:"client"`
	Op     string `json:"op"` // "listening", "notified", or the operation that failed
	ID     int    `json:"id"` // number of the notification
	State  string `json:"state"`
	Text   string `json:"text"`
	Login  int64  `json:"login"` // for an error: when the client began its last login, in Unix milliseconds
}

// A clientError identifies a kind of error that a client received.
type clientError struct{ driver, op, state, text string }

func (c clientError) String() string {
	return fmt.Sprintf("%s %s: %s %s", c.driver, c.op, c.state, c.text)
}

func compareErrors(a, b clientError) int { return strings.Compare(a.String(), b.String()) }

// A journal collects the errors and notifications of either the direct or the proxied clients.
type journal struct {
	rotations *rotations
	mu        struct {
		sync.Mutex
		errors   map[clientError]int    // number of occurrences
		examples map[clientError]string // time and client of the first occurrence
		received map[string]map[int]int // delivery counts, by listener and notification
	}
}

func newJournal(r *rotations) *journal {
	j := &journal{rotations: r}
	j.mu.errors, j.mu.examples, j.mu.received = map[clientError]int{}, map[clientError]string{}, map[string]map[int]int{}
	return j
}

// varying matches the parts that differ between equivalent error messages: numbers and role names.
var varying = regexp.MustCompile(`\d+|(direct|proxy)_\w+`)

func (j *journal) add(driver string, e event) {
	j.mu.Lock()
	defer j.mu.Unlock()
	switch e.Op {
	case "listening":
		j.mu.received[e.Client] = map[int]int{}
	case "notified":
		j.mu.received[e.Client][e.ID]++
	default:
		text := e.Text
		if _, said, ok := strings.Cut(text, "FATAL:  "); ok { // libpq prefixes the message with the server's address.
			text = said
		}
		// Only chance decides on which side a login overlaps a rotation, so the sides cannot be compared in this.
		role, _, _ := strings.Cut(e.Client, "-")
		if strings.HasPrefix(text, "password authentication failed") && j.rotations.overlaps(role, time.UnixMilli(e.Login)) {
			return
		}
		kind := clientError{driver, e.Op, e.State, varying.ReplaceAllString(text, "#")}
		if j.mu.errors[kind]++; j.mu.errors[kind] == 1 {
			j.mu.examples[kind] = time.Now().UTC().Format("15:04:05.000 ") + e.Client
		}
	}
}

func (j *journal) listening() int {
	j.mu.Lock()
	defer j.mu.Unlock()
	return len(j.mu.received)
}

func TestSoak(t *testing.T) {
	t.Logf("-seed %d -length %s", *seed, *length)
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"max_connections": fmt.Sprint(100 + 2**clients)}})
	p := proxytest.StartWith(t, proxytest.Build(t), c, proxytest.Options{
		Balance: "mode: statement", Sections: "pool: {mode: transaction}\n", Watched: true,
	})
	w := &world{t: t, cluster: c, proxy: p, random: rand.New(rand.NewPCG(*seed, 0)), passwords: t.TempDir()}
	w.execute(schema)
	sides := map[string]*journal{"direct": newJournal(&w.rotations), "proxy": newJournal(&w.rotations)}
	var programs []*program
	for _, side := range slices.Sorted(maps.Keys(sides)) {
		for _, driver := range drivers {
			s := share{
				Driver: driver, Role: side + "_" + driver, Port: c.Primary().Port, Clients: *clients / len(drivers),
				Listeners: *clients / len(drivers) / 4, Pace: 2, Passwords: w.passwords,
			}
			if side == "proxy" {
				s.Port = p.Port
			}
			w.addRole(s.Role)
			programs = append(programs, start(t, s, sides[side]))
		}
	}
	listeners := *clients / len(drivers) / 4 * len(drivers)
	await.True(t, "all listeners listen", func() bool {
		return sides["direct"].listening() == listeners && sides["proxy"].listening() == listeners
	})

	deadline := time.Now().Add(*length)
	tick := time.NewTicker(*every)
	defer tick.Stop()
	for time.Now().Before(deadline) {
		w.change()
		<-tick.C
	}
	if err := await.Poll(t.Context(), "all notifications arrive", func(context.Context) error {
		return await.Equal(sides["direct"].missing(w.notified)+sides["proxy"].missing(w.notified), "")
	}); err != nil {
		t.Error(err) // the other results are still worth judging
	}
	for _, p := range programs {
		p.stop(t)
	}
	judge(t, sides["direct"], sides["proxy"])
}

// missing describes the first listener that has not received each notification exactly once. It returns "" if
// there is none.
func (j *journal) missing(notified int) string {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, client := range slices.Sorted(maps.Keys(j.mu.received)) {
		for id := 1; id <= notified; id++ {
			if n := j.mu.received[client][id]; n != 1 {
				return fmt.Sprintf("%s has got notification %d of %d %d times", client, id, notified, n)
			}
		}
	}
	return ""
}

// judge fails the test for every error that only clients of pgproxy received.
func judge(t *testing.T, direct, proxy *journal) {
	t.Helper()
	// Compare messages across drivers. Drivers prepare and connect at different times, but the same errors
	// are legitimate for all of them.
	known := map[string]bool{}
	for _, kind := range slices.SortedFunc(maps.Keys(direct.mu.errors), compareErrors) {
		known[kind.text] = true
		t.Logf("%5d directly, %5d through pgproxy: %s", direct.mu.errors[kind], proxy.mu.errors[kind], kind)
	}
	for _, kind := range slices.SortedFunc(maps.Keys(proxy.mu.errors), compareErrors) {
		if !known[kind.text] {
			t.Errorf("%5d through pgproxy only: %s (first %s)", proxy.mu.errors[kind], kind, proxy.mu.examples[kind])
		}
	}
}

// writePassword atomically replaces the file from which clients read the role's password when they connect.
func writePassword(dir, role, password string) error {
	next := filepath.Join(dir, "next")
	if err := os.WriteFile(next, []byte(password), 0o600); err != nil {
		return err
	}
	return os.Rename(next, filepath.Join(dir, role))
}

func decode(line []byte) (e event, err error) {
	err = json.Unmarshal(line, &e)
	return e, err
}
