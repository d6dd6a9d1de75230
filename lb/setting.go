package lb

import "strings"

// set classifies SET in all its forms.
func (p *classification) set(st statement) {
	i, local := 1, false
	switch {
	case st.at(i).is("local"):
		local = true
		i++
	case st.at(i).is("session") && !st.at(i+1).is("authorization") && !st.at(i+1).is("characteristics"):
		i++
	}
	switch {
	case st.at(i).is("constraints"):
		p.effects |= EffectSetLocal
		return
	case st.at(i).is("transaction"):
		p.effects |= EffectSetLocal | transactionModes(st, i+1)&EffectIsolation
		return
	case st.words(i, "session", "characteristics", "as", "transaction"):
		p.characteristics(st[i+4:])
	case st.words(i, "session", "authorization"):
		p.noteSettingChange("session_authorization")
	case st.words(i, "time", "zone"):
		p.noteSettingChange("timezone")
	case st.words(i, "xml", "option"):
		p.noteSettingChange("xmloption")
	case st.at(i).is("names"):
		p.noteSettingChange("client_encoding")
	case st.at(i).is("schema"):
		p.noteSettingChange("search_path")
	default:
		name, next := settingName(st, i)
		for _, t := range st[min(next, len(st)):] {
			if name == "search_path" && t.ident() && strings.HasPrefix(t.text, "pg_temp") {
				// With pg_temp in search_path, objects that are created from now on may be temporary.
				p.effects |= EffectTemp
			}
		}
		if name == "" || !(st.at(next).is("to") || st.at(next).self('=') || name == "role") {
			return // syntax error
		}
		p.noteSettingChange(name)
	}
	last := len(st) - 1
	if st.at(last).is("default") || st.words(i, "time", "zone", "local") || st.at(i).is("names") && i == last {
		p.effects |= EffectToDefault
	}
	if local {
		if len(p.settings) == 1 && p.effects&(EffectToDefault|EffectTemp) == 0 {
			_, p.setter = SetterName(p.settings[0])
		}
		p.makeLocal()
	}
}

// reset classifies RESET.
func (p *classification) reset(st statement) {
	switch {
	case st.at(1).is("all"):
		// RESET ALL restores the values of custom settings, but does not undefine them.
		p.effects |= EffectResetAll
		return
	case st.words(1, "time", "zone"):
		p.noteSettingChange("timezone")
	case st.words(1, "session", "authorization"):
		p.noteSettingChange("session_authorization")
	case st.words(1, "transaction", "isolation", "level"):
		p.noteSettingChange("transaction_isolation")
	default:
		if name, _ := settingName(st, 1); name != "" {
			p.noteSettingChange(name)
		}
	}
	p.effects |= EffectToDefault
}

// discard classifies DISCARD. DISCARD SEQUENCES and DISCARD PLANS are not recorded, because the state that
// they drop exists only on the primary or does not affect results. DISCARD TEMP creates no state, but drops
// objects that may have pinned the session to its connection.
func (p *classification) discard(st statement) {
	switch {
	case st.at(1).is("all"):
		p.effects |= EffectDiscardAll | EffectUnpin
	case st.at(1).is("temp"), st.at(1).is("temporary"):
		p.effects |= EffectUnpin
	}
}

// parseNeutralSettings lists settings that are often changed for one transaction and do not affect how the
// server parses a statement.
var parseNeutralSettings = set(`role session_authorization application_name statement_timeout lock_timeout
	idle_in_transaction_session_timeout idle_session_timeout transaction_timeout client_min_messages synchronous_commit work_mem maintenance_work_mem jit
	default_transaction_isolation default_transaction_read_only default_transaction_deferrable
	transaction_isolation transaction_read_only transaction_deferrable`)

// DecidesMeaning reports whether a setting may affect how a statement is parsed. For example, TimeZone
// affects constants and search_path affects names. name must be in lower case.
func DecidesMeaning(name string) bool {
	// the enable_ settings affect only the planner
	return !strings.Contains(name, ".") && !parseNeutralSettings[name] && !strings.HasPrefix(name, "enable_")
}

// noteSettingChange records that the statement changes the named setting.
func (p *classification) noteSettingChange(name string) {
	p.effects |= EffectSet
	if DecidesMeaning(name) {
		p.effects |= EffectMeaning
	}
	p.settings = append(p.settings, name)
	switch name {
	case "transaction_isolation", "transaction_read_only", "transaction_deferrable":
		p.effects |= EffectIsolation
		p.makeLocal()
	case "search_path", "role", "session_authorization":
		p.setsPath = true
	case "transaction_timeout":
		p.setsTxTimeout = true
	case "seed": // SET seed is equivalent to setseed, which cannot be undone
		p.effects |= EffectMayChangeState | EffectSurvivesReset
	}
	p.noteCustomSetting(name)
}

// noteCustomSetting records name if it is a custom setting. After a custom setting has been mentioned, it
// stays defined in the server session even if its value was not changed.
func (p *classification) noteCustomSetting(name string) {
	if !strings.Contains(name, ".") {
		return
	}
	p.effects |= EffectCustom
	if !ascii(name) { // the server's case conversion and truncation of this name depend on its encoding
		p.effects |= EffectMayChangeState | EffectSurvivesReset
	}
	p.custom = append(p.custom, name)
}

// noteAttachedSettings records the custom settings in clauses such as ALTER ROLE ... SET and CREATE FUNCTION
// ... SET. The server validates their values, which defines them in the session.
func (p *classification) noteAttachedSettings(st statement) {
	for i, t := range st {
		if t.is("set") && !st.at(i-1).self('.') {
			name, _ := settingName(st, i+1)
			p.noteCustomSetting(name)
		}
	}
}

// makeLocal converts the recorded change into one that ends with the transaction. A custom setting still
// remains defined afterwards.
func (p *classification) makeLocal() {
	p.effects = p.effects&^EffectSet | EffectSetLocal
	p.settings = nil
}

// characteristics classifies the modes of SET SESSION CHARACTERISTICS AS TRANSACTION.
func (p *classification) characteristics(modes statement) {
	for i := 0; i < len(modes); {
		switch {
		case modes.words(i, "read", "only"), modes.words(i, "read", "write"):
			p.noteSettingChange("default_transaction_read_only")
			i += 2
		case modes.words(i, "isolation", "level", "serializable"):
			p.noteSettingChange("default_transaction_isolation")
			i += 3
		case modes.words(i, "isolation", "level"):
			p.noteSettingChange("default_transaction_isolation")
			i += 4
		case modes.at(i).is("deferrable"):
			p.noteSettingChange("default_transaction_deferrable")
			i++
		case modes.words(i, "not", "deferrable"):
			p.noteSettingChange("default_transaction_deferrable")
			i += 2
		case modes[i].self(','):
			i++
		default: // an unknown mode, perhaps from a later PostgreSQL version
			p.effects |= EffectMayChangeState
			return
		}
	}
}

// settingName reads the possibly qualified name of a setting at i and returns it with the index after it.
// Each component is truncated to 63 bytes. ASCII letters are converted to lower case even if the name is
// quoted, as in guc_name_compare.
func settingName(st statement, i int) (string, int) {
	if !st.at(i).ident() {
		return "", i
	}
	name := []byte(st[i].name())
	for i++; st.at(i).self('.') && st.at(i+1).ident(); i += 2 {
		name = append(append(name, '.'), st[i+1].name()...)
	}
	return foldSetting(string(name)), i
}

func foldSetting(name string) string {
	b := []byte(name)
	for i, c := range b {
		b[i] = fold[c]
	}
	return string(b)
}
