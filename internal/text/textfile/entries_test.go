package textfile

import (
	"maps"
	"testing"
)

func TestEntries(t *testing.T) {
	for text, want := range map[string]map[int]string{
		"a\n \t\nb \r\n\r\nc\rd":       {1: "a", 3: "b ", 5: "c", 6: "d"},
		"a:\"\rb:c\r":                  {1: `a:"`, 2: "b:c"},
		"\"a\" \"b\r\"\r\"c\" \"d\"\r": {1: "\"a\" \"b\r\"", 2: `"c" "d"`},
		"\"a\nb":                       {1: `"a`, 2: "b"},
	} {
		if got := maps.Collect(Entries(text)); !maps.Equal(got, want) {
			t.Errorf("Entries(%q) = %#v, want %#v", text, got, want)
		}
	}
}
