package lb

import "testing"

func TestWaitOnPrimary(t *testing.T) {
	for sql, want := range map[string]string{
		"WAIT FOR LSN '0/1'; -- mode )":                             "WAIT FOR LSN '0/1' WITH (MODE 'primary_flush')",
		"WAIT FOR LSN '0/1' WITH (TIMEOUT 100)":                     "WAIT FOR LSN '0/1' WITH (TIMEOUT 100, MODE 'primary_flush')",
		"WAIT FOR LSN '0/1' WITH (MODE 'Standby_Replay', NO_THROW)": "WAIT FOR LSN '0/1' WITH (MODE 'primary_flush', NO_THROW)",
		"WAIT FOR LSN '0/1' WITH (MODE 'standby_flush')":            "",
		"WAIT FOR LSN '0/1":                                         "",
	} {
		if got := WaitOnPrimary([]byte(sql)); string(got) != want {
			t.Errorf("WaitOnPrimary(%q) = %q, want %q", sql, got, want)
		}
	}
}
