package session

import (
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// reportedParams has the parameters that the client knows by ParameterStatus. If a transaction is lost
// with its server, so are its settings, and no server says that: the core must. These parameters also
// decide how the client's texts are read (Env.ParameterStatus).
type reportedParams struct {
	params []pgwire.Parameter
	// name stands for application_name in params, which is that of whoever has opened a connection. nil: nothing does.
	name *pgwire.Parameter
	// defaults are the Attachment.Defaults that the client was told of last, by the slot.
	defaults [numSlots]*pgwire.Parameter
}

// settingWord returns a word that each text has that sets a setting by which a client reads rows and writes texts. It returns ""
// for the reported name of any other setting.
func settingKeyword(name string) string {
	switch name {
	case "DateStyle":
		return "datestyle"
	case "IntervalStyle":
		return "intervalstyle"
	case "TimeZone":
		return "zone"
	case "standard_conforming_strings":
		return name
	}
	return ""
}

// HasDefault reports that the connection has the value of that setting that each login gets, because no session has set
// it. It does so only for those with a settingWord.
func (state *ConnState) HasDefault(name string) bool {
	word := settingKeyword(name)
	return word != "" && state != nil && !state.NeedsReset() && state.settings != unknownSettings &&
		!strings.Contains(strings.ToLower(state.settings), word)
}

// hasNewDefault reports that the client does not know the value that a setting has after its connection was set up, and
// has set none itself: it is the server's, whose configuration was changed.
func (own *settings) hasNewDefault(name string, value []byte) bool {
	known := own.reported.get(name)
	return settingKeyword(name) != "" && known != nil && known.Value != string(value) && own.pooled && !own.has(strings.ToLower(name))
}

// tellDefaults is called when a connection is attached in transaction mode, and returns what the client must be told. Since the client was told of a setting the
// server's configuration may have been changed. The client is told of the new values before rows come under them, unless
// it has set others.
func (own *settings) reportDefaults(slot Slot, defaults []pgwire.Parameter) (messages []byte) {
	r := &own.reported
	if len(defaults) == 0 || r.defaults[slot] == &defaults[0] || !own.pooled || len(own.reportedBefore) > 0 || len(own.uncommitted) > 0 {
		return nil
	}
	for i, p := range defaults {
		if settingKeyword(p.Name) == "" || i < len(r.params) && r.params[i] == p || own.has(strings.ToLower(p.Name)) || !own.noteReported([]byte(p.Name), p.Value) {
			continue
		}
		r.defaults = [numSlots]*pgwire.Parameter{} // another server may have others
		own.env.ParameterStatus(None, []byte(p.Name), []byte(p.Value), true)
		messages = pgwire.AppendParameterStatus(messages, p.Name, p.Value)
	}
	own.commitReported()
	r.defaults[slot] = &defaults[0]
	return messages
}

// noteReported notes a ParameterStatus that the client gets. It returns false if the client has that
// value already, or was not told of the parameter at its startup.
func (own *settings) noteReported(name []byte, value string) bool {
	r := &own.reported
	p := r.get(string(name))
	if p == nil || p.Value == value {
		return false
	}
	if own.sharesParams && p != r.name {
		r.params, own.sharesParams = slices.Clone(r.params), false
		p = r.get(string(name))
	}
	own.ensureRare()
	if !slices.ContainsFunc(own.reportedBefore, func(b pgwire.Parameter) bool { return b.Name == p.Name }) {
		own.reportedBefore = append(own.reportedBefore, *p)
	}
	p.Value = value
	return true
}

// restoreReported returns what tells the client the values from before the open transaction.
func (own *settings) restoreReported() (messages []byte) {
	r := &own.reported
	for _, p := range own.reportedBefore {
		now := r.get(p.Name)
		if now.Value == p.Value {
			continue
		}
		now.Value = p.Value
		own.env.ParameterStatus(Primary, []byte(p.Name), []byte(p.Value), true)
		messages = pgwire.AppendParameterStatus(messages, p.Name, p.Value)
	}
	own.commitReported()
	return messages
}

// tellName returns what tells the client its own application_name, if it was told another one.
func (own *settings) reportAppName() []byte {
	if !own.noteReported([]byte(applicationName), own.appName) {
		return nil
	}
	return pgwire.AppendParameterStatus(nil, applicationName, own.appName)
}

// isOpeners reports a ParameterStatus with the application_name of the client that has opened the connection: a RESET has
// given it that. The next batch corrects it.
func (own *settings) isForeignAppName(s *server, name, value []byte) bool {
	return own.appNameSQL != "" && string(name) == applicationName && string(value) == s.loginAppName && s.loginAppName != own.appName
}

// get returns the parameter of that name, nil if the client was not told of it at its startup.
func (r *reportedParams) get(name string) *pgwire.Parameter {
	if name == applicationName && r.name != nil {
		return r.name
	}
	for i := range r.params {
		if r.params[i].Name == name {
			return &r.params[i]
		}
	}
	return nil
}

// value returns the value of that parameter, "" if the client was not told of it.
func (r *reportedParams) value(name string) string {
	if p := r.get(name); p != nil {
		return p.Value
	}
	return ""
}

// commitReported is called at the end of a transaction.
func (own *settings) commitReported() {
	if len(own.reportedBefore) > 0 {
		own.reportedBefore = nil
	}
}
