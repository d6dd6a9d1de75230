package redact

import (
	"log/slog"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestLine(t *testing.T) {
	for line, want := range map[string]string{
		`time=2027-01-09T14:14:11.159Z level=WARN msg="cannot log in" backend=h1 address=[::1]:5432 took=1.5s final=true times=3`: "",
		`level=INFO msg="cluster: status h2 down: it refuses connections from h1 and h3" epoch=7`:                                 "",
		"goroutine 7 [running]:":     "",
		"\tproxy/server.go:12 +0x1d": "",

		`level=WARN msg="start has failed" err="run x: exit status 127: sh: No such file or directory"`: `level=WARN msg="start has failed" err="(hidden; exit status 127, No such file or directory)"`,
		`level=INFO msg="cluster: trouble h2: FATAL: command \"x\" failed" new=x`:                       `level=INFO msg="cluster: trouble h2: (hidden)" new=(hidden)`,
		`level=WARN msg="patroni: GET https://a:x@b: connection refused"`:                               `level=WARN msg="patroni: (hidden; connection refused)"`,
		`level=INFO msg=waiting why="failover is off: x"`:                                               `level=INFO msg=waiting why="failover is off (hidden)"`,
		`level=INFO msg=cut err="x backend=x`:                                                           `level=INFO msg=cut err=(hidden)`,
		`{"time":"2027-01-09T14:14:11Z","level":"WARN","msg":"a b","times":2,"err":"x","list":["x"]}`:   `time=2027-01-09T14:14:11Z level=WARN msg="a b" times=2 err=(hidden)`,
		`pgproxy: listen x: address already in use`:                                                     `(hidden; address already in use)`,
		`panic: x`:    `(hidden; panic)`,
		`x backend=x`: `(hidden)`,
	} {
		if want == "" {
			want = line
		}
		if got := harmlessLine(line); got != want {
			t.Errorf("harmlessLine(%s) = %s, want %s", line, got, want)
		}
		if got := harmlessLine(want); got != want {
			t.Errorf("harmlessLine(%s) = %s, want no change", want, got)
		}
	}
}

// TestAnyWording surrounds a secret with drawn text, logs it in both formats, and cuts the lines at a drawn place.
func TestAnyWording(t *testing.T) {
	words := rapid.SliceOf(rapid.SampledFrom([]string{`"`, `\`, " ", "\n", "\xff", "\x01", ": ", " (", " backend=", `","backend":"`, "level=INFO msg=", "x"}))
	rapid.Check(t, func(t *rapid.T) {
		text := strings.Join(words.Draw(t, "before"), "") + "s3cret" + strings.Join(words.Draw(t, "after"), "")
		var log strings.Builder
		for _, h := range []slog.Handler{slog.NewTextHandler(&log, nil), slog.NewJSONHandler(&log, nil)} {
			slog.New(h).Warn("cluster: trouble h1: "+text, "err", text, "why", text, "list", []string{text}, "unknown", text)
		}
		for line := range strings.Lines(log.String()) {
			cut := line[:rapid.IntRange(0, len(line)).Draw(t, "length")]
			if got := Log(line+cut, 2); strings.Contains(got, "s3cret") {
				t.Errorf("Log(%q) = %q, want no secret", line+cut, got)
			}
		}
	})
}

func TestLog(t *testing.T) {
	const log = "level=INFO msg=old\nlevel=INFO msg=a\nlevel=WARN msg=slow client=c statement=x\n" +
		`{"level":"WARN","client":"c"}` + "\nlevel=DEBUG msg=x\n" + `{"level":"DEBUG"}` + "\nlevel=INFO msg=b\n"
	if got, want := Log(log, 2), "level=INFO msg=a\nlevel=INFO msg=b\n"; got != want {
		t.Errorf("Log() = %q, want %q", got, want)
	}
}
