package lb

import "testing"

func TestSignals(t *testing.T) {
	c, err := NewClassifier(Config{CacheSize: 100})
	if err != nil {
		t.Fatal(err)
	}
	for sql, want := range map[string]bool{
		`SELECT "pg_catalog"."pg_cancel_backend"($1::pg_catalog.int4) AS "a";`: true,
		"SELECT pg_terminate_backend(pid => 1, timeout => 2)::int":             true,

		"SELECT public.pg_cancel_backend(1)":                     false,
		`SELECT "PG_CANCEL_BACKEND"(1)`:                          false,
		"SELECT pg_cancel_backend(1 + 1)":                        false,
		"SELECT pg_cancel_backend(1::mine)":                      false,
		"SELECT pg_cancel_backend(1) WHERE false":                false,
		"SELECT pg_cancel_backend(1), 2":                         false,
		"SELECT pg_cancel_backend(1); SELECT 2":                  false,
		"EXPLAIN SELECT pg_cancel_backend(1)":                    false,
		"SELECT pg_terminate_backend(pid) FROM pg_stat_activity": false,
	} {
		if got := c.Classify(nil, LexSettings{StandardConformingStrings: true, SafeEncoding: true}, []byte(sql), new(Scratch)).Signals; got != want {
			t.Errorf("Classify(%q).Signals = %t, want %t", sql, got, want)
		}
	}
}
