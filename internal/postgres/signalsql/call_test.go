package signalsql

import "testing"

func TestParseValues(t *testing.T) {
	parameter := func(n int) string { return map[int]string{1: " 7", 2: "-7", 3: "seven"}[n] }
	for arguments, want := range map[string]bool{
		"7": true, "'7'": true, "$1": true, "('7'::int4), $1": true,
		"$0": false, "$2": false, "$3": false, "$99999999999999999999": false, "7, $2": false, "7, $4": false,
		"4294967303": false, "7.0": false, "0x7": false, "'7'\n'0'": false,
	} {
		sql := "SELECT pg_terminate_backend(" + arguments + ")"
		if call, ok := Parse(sql, parameter); ok != want || ok && call.ID != 7 {
			t.Errorf("Parse(%q) = %+v, %t, want %t and the ID 7", sql, call, ok, want)
		}
	}
}
