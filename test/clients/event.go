package clients

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// These constants are the values of Event.Op. The first group also names the behaviors of clients.
const (
	opRead        = "read"        // autocommit read of one row
	opWrite       = "write"       // autocommit insert of one row
	opTransaction = "transaction" // one attempt at a transaction, from BEGIN to the response to COMMIT
	opNotify      = "notify"      // NOTIFY with a sequence number
	opListen      = "listen"      // LISTEN, which a listener runs after each connect

	opConnect  = "connect"
	opRollback = "rollback" // ROLLBACK after a failed transaction, which is a separate event
	opNotified = "notified" // a listener received the notification with number ID
)

// pgproxy reports the outcome of an interrupted write with these SQLSTATEs.
const (
	lostState    = "40001" // The write did not commit and can be retried.
	unknownState = "08007" // The write may or may not have committed.
)

// An Event is the result of one operation of a client. Client processes print it as a line of JSON.
type Event struct {
	At      float64 `json:"at"`      // end of the operation, in Unix seconds
	Seconds float64 `json:"seconds"` // duration of the operation
	Client  string  `json:"client"`  // client name, such as "pgx-write-7"
	Op      string  `json:"op"`
	ID      int64   `json:"id"`      // ID of the row, transaction or notification
	Failed  bool    `json:"failed"`  // true after an error or a missing response
	State   string  `json:"state"`   // SQLSTATE of the error, if any
	Dropped bool    `json:"dropped"` // true if the error also closed the connection
	Text    string  `json:"text"`
}

// behaviour returns the second part of the client's name, such as "write".
func (e *Event) behaviour() string {
	_, rest, _ := strings.Cut(e.Client, "-")
	behaviour, _, _ := strings.Cut(rest, "-")
	return behaviour
}

// String formats the event for failure messages.
func (e *Event) String() string {
	dropped := ""
	if e.Dropped {
		dropped = ", connection dropped"
	}
	return fmt.Sprintf("%s %s %s %d: %s %s (after %.3f s%s)",
		seconds(e.At).Format(stamp), e.Client, e.Op, e.ID, e.State, e.Text, e.Seconds, dropped)
}

// stamp is the time format in messages. It matches the format of the logs.
const stamp = "15:04:05.000"

// seconds converts a value of Event.At to a time.
func seconds(at float64) time.Time { return time.UnixMicro(int64(at * 1e6)).UTC() }

func unix(t time.Time) float64 { return float64(t.UnixMicro()) / 1e6 }

// journal collects the events of all clients.
type journal struct {
	mu struct {
		sync.Mutex
		events []Event
		served map[string]float64 // end time of each client's last successful operation
	}
}

func newJournal() *journal {
	j := &journal{}
	j.mu.served = map[string]float64{}
	return j
}

func (j *journal) add(e Event) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.mu.events = append(j.mu.events, e)
	if !e.Failed && e.Op == e.behaviour() {
		j.mu.served[e.Client] = e.At
	}
}

// addLine parses a line printed by a client process and adds the event.
func (j *journal) addLine(line []byte) error {
	var e Event
	if err := json.Unmarshal(line, &e); err != nil {
		return fmt.Errorf("read event %q: %w", line, err)
	}
	j.add(e)
	return nil
}

// all returns the events sorted by end time.
func (j *journal) all() []Event {
	j.mu.Lock()
	defer j.mu.Unlock()
	sorted := slices.Clone(j.mu.events)
	slices.SortStableFunc(sorted, func(a, b Event) int {
		switch {
		case a.At < b.At:
			return -1
		case a.At > b.At:
			return 1
		}
		return 0
	})
	return sorted
}

// write writes all events to a file, one JSON object per line.
func (j *journal) write(name string) error {
	var b bytes.Buffer
	lines := json.NewEncoder(&b)
	for _, e := range j.all() {
		if err := lines.Encode(&e); err != nil {
			return fmt.Errorf("write events: %w", err)
		}
	}
	if err := os.WriteFile(name, b.Bytes(), 0o644); err != nil {
		return fmt.Errorf("write events: %w", err)
	}
	return nil
}

// awaitServed waits until each of the clients has completed a successful operation after since. Callers leave
// out listeners, because they run LISTEN only when they connect.
func (j *journal) awaitServed(ctx context.Context, clients []string, since time.Time) error {
	return await.Poll(ctx, "every client is served", func(context.Context) error {
		j.mu.Lock()
		defer j.mu.Unlock()
		var waiting []string
		for _, c := range clients {
			if j.mu.served[c] <= unix(since) {
				waiting = append(waiting, c)
			}
		}
		if len(waiting) > 0 {
			return fmt.Errorf("%d of %d are not: %s", len(waiting), len(clients), strings.Join(waiting[:min(5, len(waiting))], ", "))
		}
		return nil
	})
}
