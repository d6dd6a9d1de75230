package lb

import (
	"bytes"
	"slices"
	"strings"
)

// WaitOnPrimary converts sql, whose verdict has WaitsForLSN, from a wait for a standby's replay to a wait for the
// primary's flush. It returns nil if sql has any other mode.
func WaitOnPrimary(sql []byte) []byte {
	const replay, flush = "standby_replay", "primary_flush"
	sql = bytes.TrimRight(WithoutComments(sql), "; \t\n\r\f\v")
	st, _, ok := bodyTokens(string(sql), newBudget(len(sql)))
	mode := slices.IndexFunc(st, func(t token) bool { return t.ident() && t.text == "mode" })
	switch value := st.at(mode + 1); {
	case !ok:
	case mode < 0 && st.at(len(st)-1).self(')'):
		return slices.Concat(sql[:len(sql)-1], []byte(", MODE '"+flush+"')"))
	case mode < 0:
		return slices.Concat(sql, []byte(" WITH (MODE '"+flush+"')"))
	case strings.EqualFold(value.value, replay), value.text == replay:
		at := strings.Index(foldSetting(string(sql)), replay)
		return slices.Concat(sql[:at], []byte(flush), sql[at+len(replay):])
	}
	return nil
}
