package redact

import "testing"

func TestText(t *testing.T) {
	for text, want := range map[string]string{
		"h2 is down: connection refused\n":                                          "h2 is down: connection refused\n",
		"fence h1: exit status 1: login x failed\nnext\n":                           "fence h1: exit status 1: (hidden)\nnext\n",
		"hook: no result within 1m0s: x\n":                                          "hook: no result within 1m0s: (hidden)\n",
		"start: signal: killed: x\n":                                                "start: signal: killed: (hidden)\n",
		"exit status 1: pg_rewind: error: no such file\n":                           "exit status 1: pg_rewind: error: no such file\n",
		"exit status 1: pg_rewind: error: in \"password=x\"\n":                      "exit status 1: pg_rewind: error: in \"password=(hidden)\n",
		"FATAL: failed DETAIL: The failed archive command was: x\n":                 "FATAL: failed DETAIL: The failed archive command was: (hidden)\n",
		"GET https://a:x@b/x\n":                                                     "GET https://(hidden)\n",
		"msg=\"configuration reloaded\" changed=\"auth.query a -> x\"\n":            "msg=\"configuration reloaded\" changed=(hidden)\n",
		"no changes since the automatic reload, which applied: auth.query a -> x\n": "no changes since the automatic reload, which applied: (hidden)\n",
	} {
		if got := Text(text); got != want {
			t.Errorf("Text(%q) = %q, want %q", text, got, want)
		}
		if got := Text(want); got != want {
			t.Errorf("Text(%q) = %q, want no change", want, got)
		}
	}
}

func TestLog(t *testing.T) {
	const log = "level=INFO msg=old\nlevel=INFO msg=a\nlevel=WARN msg=slow client=c statement=x\n" +
		`{"level":"WARN","client":"c"}` + "\nlevel=DEBUG msg=x\n" + `{"level":"DEBUG"}` + "\npanic: b\n"
	if got, want := Log(log, 2), "level=INFO msg=a\npanic: b\n"; got != want {
		t.Errorf("Log() = %q, want %q", got, want)
	}
}
