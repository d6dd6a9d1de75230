package lb

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
)

// The result of current_setting depends on the server, unless the session determines the value. Only the caller knows
// that. So a query that would be a read but for current_setting has two verdicts, and the caller may choose the one that
// is a read. A function that is declared IMMUTABLE and reads a setting always needs the primary (markFolding).

const currentSetting = "current_setting"

// SettingRead describes a call of current_setting for a custom setting whose name is a constant.
type SettingRead struct {
	Name string // in lower case
	// OrNull is true for the form nullif(current_setting(name, true), ''). Its result is the same whether the connection
	// has never defined the setting or an earlier transaction has left it empty.
	OrNull bool
}

// Conditions says when a query that reads custom settings may run on a standby: each of the settings must have the same
// value on every server.
type Conditions struct {
	// Settings lists the settings that policies, views and functions read for the query.
	Settings []SettingRead
	// InText is true if the query string itself calls current_setting. Query strings that share a verdict can name
	// different settings, so the caller must call [SettingsRead] for each.
	InText bool
	// Met and Unmet are the verdicts for the two cases. Classify returns the equivalent of Unmet.
	Met, Unmet *Verdict
}

// addConditions sets v.Conditions if only current_setting keeps the query from being a read.
func (c *Classifier) addConditions(v *Verdict, cat *Catalog, encoding string, fingerprint []byte) {
	inText := bytes.Contains(fingerprint, []byte(currentSetting))
	if v.Read || !v.Quiet || cat == nil || !inText && len(v.settingsRead) == 0 {
		return
	}
	met := c.verdictAssuming(cat, encoding, fingerprint, true)
	if !met.Read {
		return
	}
	met.ReadsSetting = v.ReadsSetting
	v.Conditions = &Conditions{Settings: met.settingsRead, InText: inText, Met: &met}
	unmet := *v
	v.Conditions.Unmet, met.Conditions, met.Summary = &unmet, v.Conditions, v.Summary
}

// compactReads sorts reads and removes duplicates.
func compactReads(reads []SettingRead) []SettingRead {
	slices.SortFunc(reads, func(a, b SettingRead) int { return cmp.Compare(a.Name, b.Name) })
	return slices.Clip(slices.Compact(reads))
}

// SettingsRead returns the calls of current_setting in sql. ok is false if one of them has a computed name or that of a
// built-in setting.
func SettingsRead(sql []byte, settings LexSettings) (reads []SettingRead, ok bool) {
	ts := valuedTokens(sql, settings)
	for i, t := range ts {
		if !t.ident() || t.text != currentSetting {
			continue
		}
		read, ok := ts.settingRead(i)
		if !ok || len(reads) == MaxCustom {
			return nil, false
		}
		reads = append(reads, read)
	}
	return reads, ts != nil
}

// settingRead parses a call of current_setting at i, in tokens that have the values of strings.
func (s statement) settingRead(i int) (read SettingRead, ok bool) {
	if s[i].text != currentSetting || s.inUserSchema(i) || !s.at(i+1).self('(') {
		return read, false
	}
	name, end := s.textArgument(i + 2)
	missingOK := s.at(end).self(',') && s.at(end+1).is("true")
	if missingOK || s.at(end).self(',') && s.at(end+1).is("false") {
		end += 2
	}
	start := s.nameStart(i)
	empty, after := s.textArgument(end + 2)
	read.Name = foldSetting(name.value)
	read.OrNull = missingOK && s.at(start-1).self('(') && s.at(start-2).is("nullif") && !s.at(start-3).self('.') &&
		s.at(end+1).self(',') && empty.kind == kindText && empty.value == "" && s.at(after).self(')')
	return read, name.kind == kindText && customName(read.Name) && s.at(end).self(')')
}

// These are the OIDs of current_setting with one and with two arguments.
const (
	oidCurrentSetting          = 2077
	oidCurrentSettingMissingOK = 3294
)

// treeSettingRead is settingRead for a stored expression tree. The field funcid of a call of the function oid starts at
// text[i].
func treeSettingRead(oid uint32, text string, i int) (read SettingRead, ok bool) {
	if oid != oidCurrentSetting && oid != oidCurrentSettingMissingOK {
		return read, false
	}
	args := arguments(text[i:])
	name, ok := constant(args, 0, oidText)
	read.Name = foldSetting(decodeText(name))
	missingOK, _ := constant(args, 1, 0)
	if before, first := strings.CutSuffix(text[:i], ":args ({FUNCEXPR :"); first && strings.HasPrefix(missingOK, "1") {
		const nullIfText = "{NULLIFEXPR :opno 98 "
		if outer := text[max(strings.LastIndexByte(before, '{'), 0):]; strings.HasPrefix(outer, nullIfText) {
			empty, known := constant(arguments(outer), 1, oidText)
			read.OrNull = known && decodeText(empty) == ""
		}
	}
	return read, ok && customName(read.Name)
}

// addSettingRead connects node n to a new node for a call of current_setting. That node has the function's name, so that
// read_functions and write_functions apply to it.
func (b *graphBuilder) addSettingRead(n int32, read SettingRead, why string) {
	call := b.addNode(currentSetting)
	b.nodes[call].facts = factSetting | factCustomSetting | factCurrentSetting
	details := b.describe(call)
	details.why, details.settingRead = why+": function "+currentSetting, &read
	b.addEdge(n, call)
}
