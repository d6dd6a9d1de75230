package pgaddr

import "testing"

func TestParse(t *testing.T) {
	for address, want := range map[string]Address{
		"10.0.0.1:5432": {Network: "tcp", Target: "10.0.0.1:5432", Host: "10.0.0.1", Port: "5432"},
		"[::1]:5432":    {Network: "tcp", Target: "[::1]:5432", Host: "::1", Port: "5432"},
		"/run/pg:5433":  {Network: "unix", Target: "/run/pg/.s.PGSQL.5433", Host: "/run/pg", Port: "5433"},
	} {
		if got, err := Parse(address); err != nil || got != want {
			t.Errorf("Parse(%q) = %+v, %v, want %+v", address, got, err, want)
		}
	}
	for _, address := range []string{"h1", "/run/pg", ""} {
		if got, err := Parse(address); err == nil {
			t.Errorf("Parse(%q) = %+v, want an error", address, got)
		}
	}
}
