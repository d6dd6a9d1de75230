package autoconf

import (
	"slices"
	"testing"
)

func TestElements(t *testing.T) {
	for _, test := range []struct {
		name, value string
		want        []string
	}{
		{"shared_preload_libraries", `a, $libdir/B ,"c, ""d"""`, []string{"a", "$libdir/B", `c, "d"`}},
		{"shared_preload_libraries", " ", nil},
		{"search_path", `"$user",App`, []string{"$user", "app"}},
		{"datestyle", "ISO, DMY", []string{"ISO, DMY"}},
	} {
		if got := elements(test.name, test.value); !slices.Equal(got, test.want) {
			t.Errorf("elements(%s, %q) = %q, want %q", test.name, test.value, got, test.want)
		}
	}
}
