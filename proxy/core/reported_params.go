package core

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// reportedParams holds the parameter values that the client has received in ParameterStatus messages. If a
// transaction is lost with its server, its settings are lost too, and the core must report the old values
// because no server will. These parameters also determine how the client's SQL is parsed (see
// Env.ParameterStatus).
type reportedParams struct {
	params []pgwire.Parameter
	// name, if not nil, is this client's application_name. It overrides the entry in params, which belongs to
	// the client that opened the server connection.
	name *pgwire.Parameter
	// defaults identifies the list of the primary's defaults (Attachment.Defaults) that was last
	// compared with the client's values, by the address of its first element. It lets the core skip a list
	// that it has already seen.
	defaults *pgwire.Parameter
	// agrees is true for a slot if neither side has changed since reportCurrent compared its connection with the client.
	agrees [numSlots]bool
}

// settingKeyword returns a lowercase word that appears in any SET statement for the named parameter. It
// covers four parameters that clients use to decode rows and to quote SQL, and returns "" for all others.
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

// HasDefault reports whether the named setting still has its login value on the connection, because no
// session has set it. It returns false for all settings except DateStyle, IntervalStyle, TimeZone and
// standard_conforming_strings.
func (state *ConnState) HasDefault(name string) bool {
	word := settingKeyword(name)
	return word != "" && state != nil && !state.NeedsReset() && state.settings != unknownSettings &&
		!strings.Contains(strings.ToLower(state.settings), word)
}

// hasNewDefault reports whether a value that the server reported during connection setup is a changed server
// default. That is the case if it differs from the value that the client knows and the client has not set the
// parameter. It applies only in transaction mode, and only to the parameters that settingKeyword covers.
func (own *settings) hasNewDefault(name string, value []byte) bool {
	known := own.reported.get(name)
	return settingKeyword(name) != "" && known != nil && known.Value != string(value) && own.pooled && !own.has(strings.ToLower(name))
}

// reportDefaults returns ParameterStatus messages for server defaults that have changed since they were
// reported to the client. It is called when a connection is attached, so that the client learns the new
// values before it receives rows that use them. It acts only on the parameters that isOutdated selects.
func (own *settings) reportDefaults(slot Slot, defaults []pgwire.Parameter) (messages []byte) {
	r := &own.reported
	if len(defaults) == 0 || r.defaults == &defaults[0] || len(own.reportedBefore) > 0 || len(own.uncommitted) > 0 {
		return nil
	}
	for i, p := range defaults {
		if i < len(r.params) && r.params[i] == p || !own.isOutdated(slot, p) || !own.noteReported([]byte(p.Name), p.Value) {
			continue
		}
		own.env.ParameterStatus(None, []byte(p.Name), []byte(p.Value), true)
		messages = pgwire.AppendParameterStatus(messages, p.Name, p.Value)
	}
	if own.commitReported(); slot != Primary {
		return messages
	}
	if r.defaults = &defaults[0]; own.resetParams != nil && own.pooled && len(own.login) == 0 {
		own.resetParams = defaults
	}
	return messages
}

// timeZone returns the session's TimeZone as the client knows it.
func (own *settings) timeZone() string { return own.reported.value("TimeZone") }

// resetValue returns the value that the named parameter gets from RESET ALL, as far as the core knows.
func (own *settings) resetValue(name string) string {
	if name == applicationName && own.reported.name != nil {
		return own.appName
	}
	if i := slices.IndexFunc(own.resetParams, func(p pgwire.Parameter) bool { return p.Name == name }); i >= 0 {
		return own.resetParams[i].Value
	}
	return own.reported.value(name)
}

// isOutdated reports whether the client should get the server's default p if it has another value. That holds for the
// version after a major upgrade. In transaction mode it also holds for the parameters that settingKeyword covers, unless
// the client has set them. A standby's default may be one that the primary does not have.
func (own *settings) isOutdated(slot Slot, p pgwire.Parameter) bool {
	if p.Name == "server_version" {
		return majorVersion(p.Value) > majorVersion(own.reported.value(p.Name))
	}
	return own.pooled && slot == Primary && settingKeyword(p.Name) != "" && !own.has(strings.ToLower(p.Name))
}

// majorVersion returns the number with which a value of server_version begins.
func majorVersion(version string) int {
	n, _ := strconv.Atoi(version[:len(version)-len(strings.TrimLeft(version, "0123456789"))]) // 0 if there is none
	return n
}

// noteReported records a parameter value that is being reported to the client. It returns false if the client
// already has that value, or if the parameter was not reported at startup.
func (own *settings) noteReported(name []byte, value string) bool {
	r := &own.reported
	p := r.get(string(name))
	if p == nil || p.Value == value {
		return false
	}
	own.ensureRare()
	if own.sharesParams && p != r.name {
		own.resetParams, r.params, own.sharesParams = r.params, slices.Clone(r.params), false
		p = r.get(string(name))
	}
	if !slices.ContainsFunc(own.reportedBefore, func(b pgwire.Parameter) bool { return b.Name == p.Name }) {
		own.reportedBefore = append(own.reportedBefore, *p)
	}
	p.Value, r.agrees = value, [numSlots]bool{}
	return true
}

// restoreReported restores the reported parameters to their values from before the open transaction, and
// returns the ParameterStatus messages for the client.
func (own *settings) restoreReported() (messages []byte) {
	r := &own.reported
	for _, p := range own.reportedBefore {
		now := r.get(p.Name)
		if now.Value == p.Value {
			continue
		}
		now.Value, r.agrees = p.Value, [numSlots]bool{}
		own.env.ParameterStatus(Primary, []byte(p.Name), []byte(p.Value), true)
		messages = pgwire.AppendParameterStatus(messages, p.Name, p.Value)
	}
	own.commitReported()
	return messages
}

// reportAppName returns a ParameterStatus message with the client's startup application_name, or nil if the
// client already has that value.
func (own *settings) reportAppName() []byte {
	if !own.noteReported([]byte(applicationName), own.appName) {
		return nil
	}
	return pgwire.AppendParameterStatus(nil, applicationName, own.appName)
}

// isForeignAppName reports whether a ParameterStatus carries the application_name of the client that opened
// the connection, rather than this session's. A RESET restores that name. The core corrects the setting
// before the next batch.
func (own *settings) isForeignAppName(s *server, name, value []byte) bool {
	return own.appNameSQL != "" && string(name) == applicationName && string(value) == s.loginAppName && s.loginAppName != own.appName
}

// get returns the named parameter, or nil if it was not reported to the client at startup.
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

// value returns the value of the named parameter, or "" if it was not reported to the client.
func (r *reportedParams) value(name string) string {
	if p := r.get(name); p != nil {
		return p.Value
	}
	return ""
}

// commitReported discards the saved pre-transaction values of the reported parameters. It is called when a
// transaction ends.
func (own *settings) commitReported() {
	if len(own.reportedBefore) > 0 {
		own.reportedBefore = nil
	}
}
