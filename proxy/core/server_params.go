package core

import (
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// A server reports a parameter only when its value changes on that connection. After a reload, the message may therefore
// go to another session, or be hidden with the response to an internal query. A new connection sends none at all. So the
// core compares the connection's values with those that the client was told (reported_params.go):
//
//  1. Before the ReadyForQuery of each batch, the client is told the values that its server has used.
//  2. A standby begins no work while it would compute results with other values than the client knows. It may lack the
//     database's time zone, for example. The primary then runs the batch, and rule 1 updates a client that was behind.
//     This rule does not apply if no other server could run the batch: it imports a snapshot, or the primary takes no work.
//  3. An idle server process notices a reload only with its next message. So a standby that seems to differ first gets the
//     session's settings and a Sync.
//  4. The client is not told a default_transaction_read_only that only the standby has, because drivers take it for the
//     role of the server.

// serverParams holds the values that a connection has reported.
type serverParams struct {
	login   []pgwire.Parameter // must not be modified
	changed []pgwire.Parameter // later values
}

// value returns the named parameter's current value, or else its value at login. at is its likely index in p.login.
func (p *serverParams) value(name string, at int, current bool) (value string, ok bool) {
	named := func(p pgwire.Parameter) bool { return p.Name == name }
	if i := slices.IndexFunc(p.changed, named); i >= 0 && current {
		return p.changed[i].Value, true
	}
	if at >= len(p.login) || p.login[at].Name != name {
		if at = slices.IndexFunc(p.login, named); at < 0 {
			return "", false
		}
	}
	return p.login[at].Value, true
}

// beginParams records the values of a connection that has just been attached.
func (own *settings) beginParams(s *server, a *Attachment) {
	s.params.login, own.reported.agrees[s.slot] = a.Params, false
	for _, p := range a.ChangedParams {
		if own.followsServer(p.Name) {
			s.params.changed = append(s.params.changed, p)
		}
	}
}

// noteServerParam records a ParameterStatus from s.
func (own *settings) noteServerParam(s *server, name, value []byte) {
	if !own.followsServer(string(name)) {
		return
	}
	s.params.changed = slices.DeleteFunc(s.params.changed, func(p pgwire.Parameter) bool { return p.Name == string(name) })
	s.params.changed = append(s.params.changed, pgwire.Parameter{Name: string(name), Value: string(value)})
	own.reported.agrees[s.slot] = false
}

// followsServer reports whether rule 1 applies to a parameter. It does not apply to the identity of the server or the client.
func (own *settings) followsServer(name string) bool {
	switch name {
	case "in_hot_standby", "server_version", "is_superuser", sessionAuthorization:
		return false
	case applicationName:
		return own.appNameSQL == ""
	}
	return true
}

// reportCurrent returns the ParameterStatus messages of rule 1, while s is answering the client.
func (own *settings) reportCurrent(s *server) (messages []byte) {
	r := &own.reported
	if r.agrees[s.slot] || len(s.params.changed) == 0 && len(r.params) > 0 && len(s.params.login) > 0 && &r.params[0] == &s.params.login[0] {
		return nil
	}
	agrees := true
	for i, told := range r.params {
		switch value, ok := s.params.value(told.Name, i, true); {
		case !ok || value == told.Value || !own.followsServer(told.Name):
		case s.slot == Standby && told.Name == "default_transaction_read_only" && !own.env.SharesReadOnlyDefault(s.backend, value == "on"):
			agrees = false
		default:
			own.noteReported([]byte(told.Name), value)
			own.env.ParameterStatus(None, []byte(told.Name), []byte(value), true)
			messages = pgwire.AppendParameterStatus(messages, told.Name, value)
		}
	}
	r.agrees[s.slot] = agrees
	return messages
}

// differOn reports whether rule 2 seems to apply to s. If s has yet to get the session's settings, its login values count.
func (own *settings) differOn(s *server) bool {
	current := s.settings == own.key && s.inherited&residueAny == 0
	if current && own.reported.agrees[s.slot] {
		return false
	}
	for i, told := range own.reported.params {
		if settingKeyword(told.Name) == "" && told.Name != "search_path" && told.Name != "client_encoding" {
			continue
		}
		if value, ok := s.params.value(told.Name, i, current); ok && value != told.Value && !own.hasValue(strings.ToLower(told.Name)) {
			return true
		}
	}
	return false
}

// compareStandby applies rules 2 and 3 to the queued batch.
func (c *Core) compareStandby() sendStep {
	b, s := &c.input.batch, c.exchange.conn(Standby)
	switch {
	case b.slot != Standby || b.imports || b.begun() || c.exchange.busy() == Standby || c.exchange.standbyHasTx():
		return sendNow
	case !b.refreshesStandby && !c.settings.differOn(s):
		return sendNow
	case !b.refreshesStandby:
		b.refreshesStandby = true
		c.exchange.applySettings(Standby)
		s.injectSync()
		return sendLater
	case s.pending() > 0:
		return sendLater
	}
	if b.refreshesStandby = false; s.cleanliness == connUnusable { // the standby may have rejected the settings
		c.settings.pin(pinSettings)
	} else if !c.settings.differOn(s) || c.router.isDraining() || c.env.PrimaryAbsent() {
		return sendNow
	}
	c.env.AvoidStandby(s.backend)
	b.standbyFailed(c.router.isDraining())
	return sendRoute
}
