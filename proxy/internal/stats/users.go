package stats

import (
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
)

const (
	// maxUsers limits the combinations of a database and a role that have their own series.
	maxUsers = 200
	// userRetention is how long a combination without sessions keeps its place. It bounds the rate at which
	// short-lived databases and roles create series.
	userRetention = time.Hour
	// otherUsers is the value of both labels for the sessions that found no place.
	otherUsers = "(other)"
)

// userKey holds the labels of a User.
type userKey struct{ database, role string }

// User counts the activity of one role in one database.
type User struct {
	transactions histogram
	errors       atomic.Uint64

	// Users.mu guards these fields.
	sessions int
	lastLeft time.Time
}

// TransactionEnded counts a transaction in the shard that Metrics.Shard has returned.
func (u *User) TransactionEnded(shard int, d time.Duration) { u.transactions.observe(shard, d) }

// Failed counts an error that a client has received.
func (u *User) Failed() { u.errors.Add(1) }

// Users holds the counters by database and role. It is safe for concurrent use.
type Users struct {
	other *User
	mu    struct {
		sync.Mutex
		named map[userKey]*User
	}
}

func newUsers(shards int) *Users {
	all := &Users{other: &User{transactions: make(histogram, shards)}}
	all.mu.named = make(map[userKey]*User)
	return all
}

// Other returns the counters for the sessions that have none of their own.
func (all *Users) Other() *User { return all.other }

// Enter counts a new session, and returns its counters. The caller must pass them to Leave when the session ends.
func (all *Users) Enter(database, role string, now time.Time) *User {
	// A label must be valid UTF-8, and two series must not have the same labels.
	key := userKey{cleantext.Name(database), cleantext.Name(role)}
	all.mu.Lock()
	defer all.mu.Unlock()
	u := all.mu.named[key]
	switch {
	case u != nil:
	case key == userKey{otherUsers, otherUsers}, !all.makeRoom(now):
		u = all.other
	default:
		u = &User{transactions: make(histogram, len(all.other.transactions))}
		all.mu.named[userKey{strings.Clone(key.database), strings.Clone(key.role)}] = u
	}
	u.sessions++
	return u
}

// makeRoom reports whether another combination fits. If necessary, it removes one that has expired. all.mu must be held.
func (all *Users) makeRoom(now time.Time) bool {
	if len(all.mu.named) < maxUsers {
		return true
	}
	for key, u := range all.mu.named {
		if u.sessions == 0 && now.Sub(u.lastLeft) >= userRetention {
			delete(all.mu.named, key)
			return true
		}
	}
	return false
}

// Leave counts the end of a session.
func (all *Users) Leave(u *User, now time.Time) {
	all.mu.Lock()
	defer all.mu.Unlock()
	u.sessions--
	u.lastLeft = now
}

var (
	userLabels  = []string{"database", "user"}
	userClients = prometheus.NewDesc("pgproxy_user_clients", "Client sessions, by database and user.", userLabels, nil)
	userWaiting = prometheus.NewDesc("pgproxy_user_waiting_clients",
		"Client sessions that wait in pgproxy for a server connection or a primary, by database and user.", userLabels, nil)
	userTransactions = prometheus.NewDesc("pgproxy_user_transactions_total",
		"Transactions that have ended, including statements outside a transaction block, by database and user.", userLabels, nil)
	userDuration = prometheus.NewDesc("pgproxy_user_transaction_duration_seconds",
		"Time from the start of a transaction to its end, by database and user.", userLabels, nil)
	userErrors = prometheus.NewDesc("pgproxy_user_errors_total",
		"Errors that clients have received after their login, from a server or from pgproxy, by database and user.", userLabels, nil)
)

// Collector returns the collector that exports the counters. Its labels name databases and roles. At each scrape, it
// calls waiting for the number of sessions that wait for a server.
func (all *Users) Collector(waiting func() map[*User]int) prometheus.Collector {
	return userCollector{all, waiting}
}

type userCollector struct {
	users   *Users
	waiting func() map[*User]int
}

// Describe implements prometheus.Collector.
func (userCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- userClients
	ch <- userWaiting
	ch <- userTransactions
	ch <- userDuration
	ch <- userErrors
}

// Collect implements prometheus.Collector.
func (c userCollector) Collect(ch chan<- prometheus.Metric) {
	waiting := c.waiting()
	for _, u := range c.users.list() {
		labels := []string{u.key.database, u.key.role}
		ch <- prometheus.MustNewConstMetric(userClients, prometheus.GaugeValue, float64(u.sessions), labels...)
		ch <- prometheus.MustNewConstMetric(userWaiting, prometheus.GaugeValue, float64(waiting[u.counters]), labels...)
		ch <- prometheus.MustNewConstMetric(userTransactions, prometheus.CounterValue, float64(u.counters.transactions.count()), labels...)
		ch <- u.counters.transactions.metric(userDuration, labels...)
		ch <- prometheus.MustNewConstMetric(userErrors, prometheus.CounterValue, float64(u.counters.errors.Load()), labels...)
	}
}

type listedUser struct {
	key      userKey
	sessions int
	counters *User
}

// list returns the combinations that have series. It includes otherUsers once that has had a session.
func (all *Users) list() (users []listedUser) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for key, u := range all.mu.named {
		users = append(users, listedUser{key, u.sessions, u})
	}
	if u := all.other; u.sessions > 0 || !u.lastLeft.IsZero() {
		users = append(users, listedUser{userKey{otherUsers, otherUsers}, u.sessions, u})
	}
	return users
}
