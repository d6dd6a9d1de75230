package core

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// When the core answers a SET itself (commands.go), it records the setting like one that a server has accepted, and adds
// pinDeferred. Until that pin is removed, these rules apply:
//
//  1. The next batch goes to the primary, and waits until the connection has all of the session's settings.
//  2. If the primary rejects one of them, the session ends.
//  3. The core then asks for the new values of the parameters that PostgreSQL would have reported, and reports them.
//  4. The client writes its next statement for the client_encoding and standard_conforming_strings that it knows. A change
//     of these is therefore reported at once, and is possible only if the statement spells out the value.
//  5. RESET ALL and DISCARD ALL get the values of the session's login reported at once, because a driver may decide by them
//     whether it must set a parameter again. Rule 3 corrects a value whose default has changed since.

// asSetting returns the change that a command makes to the settings. Its kind is 0 if there is none.
func (c *command) asSetting() setting {
	switch v := c.verdict; {
	case !c.sets:
		return setting{kind: v.Effects & (lb.EffectResetAll | lb.EffectDiscardAll)}
	case v.Setting != "":
		return setting{kind: lb.EffectSet, names: []string{v.Setting}, sql: settingSQL(c.sql), toDefault: v.Effects&lb.EffectToDefault != 0}
	default:
		return setting{kind: lb.EffectSet, names: v.Settings, sql: settingSQL(c.sql)}
	}
}

// setsAny reports whether the primary must accept one of the commands.
func setsAny(commands []command) bool {
	return slices.ContainsFunc(commands, func(c command) bool { return c.sets })
}

// reportedBy returns the names of the reported parameters that e may change.
func (own *settings) reportedBy(e setting) (names []string) {
	changed := slices.Clone(e.names)
	for i := range own.entries {
		if was := &own.entries[i]; e.kind != 0 && e.kind != lb.EffectSet && e.overrides(was) && was.sql != own.appNameSQL {
			changed = append(changed, was.names...)
		}
	}
	if slices.Contains(changed, "role") || slices.Contains(changed, sessionAuthorization) {
		changed = append(changed, "is_superuser")
	}
	for _, p := range own.reported.params {
		if slices.Contains(changed, strings.ToLower(p.Name)) {
			names = append(names, p.Name)
		}
	}
	return names
}

// spelledValue matches a value of the settings of rule 4 that PostgreSQL reports as it is written, except for its case
// and a hyphen.
var spelledValue = regexp.MustCompile(`(?i)(?:=|\s)\s*'?(on|off|utf-?8|sql_ascii|latin\d+|win125\d)'?[\s;]*$`)

// lexingValue returns the value that e gives the named setting of rule 4, or "" if only a server can tell.
func (e *setting) lexingValue(name string) string {
	m := spelledValue.FindStringSubmatch(e.sql)
	switch {
	case m == nil:
		return ""
	case name == "client_encoding":
		return strings.ToUpper(strings.ReplaceAll(m[1], "-", ""))
	}
	return strings.ToLower(m[1])
}

// applyCommands records the changes that the commands make to the settings, and returns the ParameterStatus messages for
// the client. If it returns false, the commands need a server.
func (own *settings) applyCommands(commands []command) (reports []byte, ok bool) {
	var unreported []string
	var spelled pgwire.Parameter
	for i := range commands {
		e := commands[i].asSetting()
		for _, name := range own.reportedBy(e) {
			unreported = append(unreported, name)
			if name != "client_encoding" && name != "standard_conforming_strings" {
				continue
			}
			if value := e.lexingValue(name); value != own.reported.value(name) {
				if value == "" || len(commands) > 1 {
					return nil, false
				}
				spelled = pgwire.Parameter{Name: name, Value: value}
			}
		}
	}
	nowhere := new(server) // takes the marks that a connection would get
	for i := range commands {
		switch e := commands[i].asSetting(); e.kind {
		case lb.EffectSet:
			own.noteCustom(nowhere, commands[i].verdict.Custom)
			own.noteSet(nowhere, e.names, e.sql, e.toDefault)
		case lb.EffectResetAll:
			own.noteResetAll(nowhere)
		case lb.EffectDiscardAll:
			own.noteDiscardAll(nowhere)
		default:
		}
	}
	if nowhere.cleanliness == connUnusable { // the settings exceed a limit
		own.rollback()
	}
	if reports = own.commit(nowhere); nowhere.cleanliness == connUnusable {
		return nil, false
	}
	sets := setsAny(commands)
	if !sets {
		for _, name := range unreported {
			reports = append(reports, own.report(name, own.resetValue(name))...)
		}
	}
	if unreported = append(unreported, own.unreported...); len(unreported) > 0 || sets {
		own.ensureRare()
		own.unreported = slices.Compact(slices.Sorted(slices.Values(unreported)))
		own.pin(pinDeferred)
	}
	return append(reports, own.report(spelled.Name, spelled.Value)...), true
}

// report returns the ParameterStatus message for a value that has changed outside a transaction, or nil if the client has it.
func (own *settings) report(name, value string) []byte {
	changed := own.noteReported([]byte(name), value)
	if own.commitReported(); !changed {
		return nil
	}
	own.env.ParameterStatus(None, []byte(name), []byte(value), true)
	return pgwire.AppendParameterStatus(nil, name, value)
}

// confirmDeferred is called when the primary connection s has accepted the session's settings. It sends the queries of
// rule 3, or removes the pin after their responses.
func (own *settings) confirmDeferred(s *server) {
	if len(own.unreported) == 0 {
		own.unpin(pinDeferred)
	}
	for _, name := range own.unreported {
		s.sendSetup("SHOW "+quoteSetting(name), purposeReport)
	}
}

// handleReportRow returns the ParameterStatus message, if any, for the row of the next query of rule 3.
func (own *settings) handleReportRow(body []byte) []byte {
	name := own.unreported[0]
	own.unreported = own.unreported[1:]
	if columns, ok := pgwire.ReadDataRow(body); ok && len(columns) == 1 {
		return own.report(name, string(columns[0]))
	}
	return nil
}

// deferredRejection returns the error of rule 2, given the body of the server's ErrorResponse.
func deferredRejection(body []byte) []byte {
	field := func(f byte) string { return string(pgwire.ErrorField(body, f)) }
	return pgwire.AppendError(nil, pgwire.SeverityFatal, field('C'),
		"pgproxy: terminating connection: the server rejects a setting that had to wait for a connection: "+field('M'),
		field('D'), cmp.Or(field('H'), "No statement has run without the setting. Correct it, and connect again."))
}
