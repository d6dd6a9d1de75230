package document

import "testing"

func TestShows(t *testing.T) {
	const output = "NAME  ROLE     LAG\nh1    primary  0 B\n\nh2    standby  128 B\n"
	for sample, want := range map[string]bool{
		"NAME ROLE LAG\nh3 primary 16 B\n": true,
		"NAME ... LAG\n...\nh2 standby...": true,
		"NAME ROLE LAG\nh2 standby 0 B\n":  false, // a line is omitted without a mark
		"NAME ROLE\n":                      false,
		"NAME STATE LAG\n":                 false,
		"h2 standby 0 B\n...\nNAME ...\n":  false,
	} {
		if got := Shows(output, sample); got != want {
			t.Errorf("Shows(%q) = %v, want %v", sample, got, want)
		}
	}
}
