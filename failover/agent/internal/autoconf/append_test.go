package autoconf

import "testing"

func TestWithinPage(t *testing.T) {
	for size, want := range map[int64]string{0: "a=b\n", 4092: "a=b\n", 4093: "\n\n\na=b\n", 8191: "\na=b\n"} {
		if got := withinPage("a=b\n", size); got != want {
			t.Errorf("withinPage at %d = %q, want %q", size, got, want)
		}
	}
}
