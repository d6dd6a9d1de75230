package textfile

import "testing"

func TestDecode(t *testing.T) {
	for data, want := range map[string]string{
		"":                      "",
		"größe":                 "größe",
		"gr\xf6\xdfe":           "gr\xf6\xdfe",
		"\ufeffgr\xf6\xdfe":     "gr\xf6\xdfe",
		"\xff\xfea\x00\xf6\x00": "aö",
		"\xfe\xff\x00a\x00\xf6": "aö",
		"\xff\xfea\x00b":        "a\ufffd",
		"\xff\xfe\x00\xd8":      "\ufffd",
		"a\x00:\x00":            "a\x00:\x00",
	} {
		if got := Decode([]byte(data)); got != want {
			t.Errorf("Decode(%q) = %q, want %q", data, got, want)
		}
	}
}
