package cluster

import "testing"

func TestSameValue(t *testing.T) {
	digest := func(key, text string) string {
		return Digest(func(text string) []byte { return []byte(key + text + "......") }, text)
	}
	for situation, tt := range map[string]struct {
		a, b string
		want bool
	}{
		"equal texts":                     {digest("k1", "a"), digest("k1", "a"), true},
		"different texts":                 {digest("k1", "a"), digest("k1", "b"), false},
		"the secret is being rotated":     {digest("k1", "a"), digest("k2", "b"), true},
		"the first host has the default":  {"", digest("k1", "a"), false},
		"the second host has the default": {digest("k1", "a"), "", false},
	} {
		if got := SameValue(tt.a, tt.b); got != tt.want {
			t.Errorf("%s: SameValue = %t, want %t", situation, got, tt.want)
		}
	}
}

func TestDescribeDifference(t *testing.T) {
	const digest = digestPrefix + "01:02"
	for values, want := range map[[2]string]string{
		{digest, ""}: "x is not the same as on h2",
		{"", digest}: "x is not the same as on h2",
		{"1", ""}:    "x is 1, but the default on h2",
		{"", "on"}:   `x is the default, but "on" on h2`,
		{"", "off"}:  `x is the default, but "off" on h2`,
	} {
		if got := DescribeDifference("x", values[0], values[1], "h2"); got != want {
			t.Errorf("DescribeDifference(%q) = %q, want %q", values, got, want)
		}
	}
}
