package lb

import (
	"strings"
	"testing"
)

func TestRelativeTime(t *testing.T) {
	dates, prose := strings.Repeat("2000-01-01,", 300), strings.Repeat("word ", 200)
	for want, constants := range map[bool][]string{
		true: {
			`'now'`, `E'\x6eow'`, `E'\156ow'`, `E'\u006Eow'`, `E'n\U0000006fw'`, `E'n\ow'`, `E'\nnow'`, `U&'\006eow'`, `U&'!006eow' UESCAPE '!'`,
			"'n'\n'ow'", "'n' -- c\n''\n'ow'",
			"'{" + dates + "now}'", "'[0:300]={" + dates + "now}'", `E'{"2000-01-01",` + dates + `\x6eow}'`, `'{n\ow}'`, `'(1,n"o"w)'`,
			"'today" + strings.Repeat(" ", 600) + "12:00'",
		},
		false: {
			`'snow'`, `E'\now'`, `E'\x73now\''`, `E'\x'`, "'n'\n'o''w'", "'s'\n'now'", "'{" + dates + "}'", "'now " + prose + "'", `E'now\n` + prose + "'",
			`'{"now": "` + prose + `"}'`, `'[{"a": "now ` + prose + `"}]'`,
		},
	} {
		for _, constant := range constants {
			fingerprint := appendFingerprint(nil, usualLexing, []byte("SELECT "+constant))
			if got := fingerprint[len(fingerprint)-1] == flagRelativeTime; got != want {
				t.Errorf("%.60s may be a relative time: %v, want %v", constant, got, want)
			}
		}
	}
}
