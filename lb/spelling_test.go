package lb

import (
	"strings"
	"testing"
)

// TestSpellings uses a view that needs the primary next to a plain table. test/differential has more on real servers.
func TestSpellings(t *testing.T) {
	long := strings.Repeat("\xe4", 40)
	for _, tc := range []struct {
		why, server, view, plain, client, name string
		read                                   bool
	}{
		{"a converted view", "LATIN1", "l\xe4ufer", "l\xf6ufer", "UTF8", "läufer", false},
		{"a converted table", "LATIN1", "l\xe4ufer", "l\xf6ufer", "UTF8", "löufer", true},
		{"the bytes of another name", "LATIN1", "\xe4", "\xc3\xa4", "UTF8", "ä", false},
		{"the same bytes without conversion", "LATIN1", "\xe4", "\xc3\xa4", "SQL_ASCII", "ä", true},
		{"a locale may fold the letter", "LATIN1", "\xe4", "\xc4", "LATIN1", "\xc4", false},
		{"UTF8 folds no such letter", "UTF8", "ä", "Ä", "UTF8", "Ä", true},
		{"truncated after the conversion", "UTF8", strings.Repeat("ä", 31), strings.Repeat("ä", 40), "LATIN1", long, false},
		{"no decoder, the same outline", "EUC_JP", "\xc3\xed_a", "\xca\xb8_a", "UTF8", "文_a", false},
		{"no decoder, another outline", "EUC_JP", "\xc3\xed_a", "\xca\xb8_b", "UTF8", "文_b", true},
		{"no decoder, no conversion", "EUC_JP", "\xc3\xed", "\xca\xb8", "EUC_JP", "\xca\xb8", true},
		{"not in the catalog", "UTF8", "ä", "ö", "UTF8", "\xe4", false},
	} {
		view := &object{kind: objectRelation, oid: firstUserOID, name: tc.view, why: "a test"}
		plain := &object{kind: objectRelation, oid: firstUserOID + 1, name: tc.plain}
		cat := newCatalog([16]byte{1}, newBuiltinFunctions([16]byte{}, nil), []*object{view, plain}, tc.server)
		c, err := NewClassifier(Config{CacheSize: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		classify := func(encoding string) *Verdict {
			return c.Classify(cat, LexSettings{SafeEncoding: true, Encoding: encoding}, []byte("SELECT * FROM "+tc.name), new(Scratch))
		}
		classify("WIN1251") // the cache must keep the encodings apart
		if v := classify(tc.client); v.Read != tc.read {
			t.Errorf("%s: Read = %t (%s), want %t", tc.why, v.Read, v.Why, tc.read)
		}
	}
}

func TestWriteFunctionsInOtherEncodings(t *testing.T) {
	c, err := NewClassifier(Config{WriteFunctions: []string{"zähle"}})
	if err != nil {
		t.Fatal(err)
	}
	for encoding, name := range map[string]string{"UTF8": "zähle", "LATIN1": "z\xe4hle", "EUC_JP": "z\x8f\xab\xa3hle"} {
		if got := (&spellings{encoding: encoding}).overrides(c)(name); got != overrideWrite {
			t.Errorf("in %s, the override is %d, want %d", encoding, got, overrideWrite)
		}
	}
}
