package lb

import (
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"
)

// The catalog has its names in the database's encoding. A non-ASCII name in SQL can differ from them, because the server
// converts the query string, folds more letters to lower case in a single-byte encoding, and truncates the converted
// name. Unless both encodings are UTF8, such a name stands for the names in the catalog that:
//
//  1. have the same letters in lower case, if both encodings can be decoded;
//  2. have the same bytes, if they cannot, and the server does not convert;
//  3. otherwise have the same ASCII characters, and non-ASCII ones in the same places.
//
// A name that the server may have truncated counts too. A table without any match may be any table, and so may a
// name of more than 63 bytes.

// singleByteEncodings holds the decoders of PostgreSQL's single-byte encodings.
var singleByteEncodings = map[string]*charmap.Charmap{
	"LATIN1": charmap.ISO8859_1, "LATIN2": charmap.ISO8859_2, "LATIN3": charmap.ISO8859_3, "LATIN4": charmap.ISO8859_4,
	"LATIN5": charmap.ISO8859_9, "LATIN6": charmap.ISO8859_10, "LATIN7": charmap.ISO8859_13, "LATIN8": charmap.ISO8859_14,
	"LATIN9": charmap.ISO8859_15, "LATIN10": charmap.ISO8859_16,
	"ISO_8859_5": charmap.ISO8859_5, "ISO_8859_6": charmap.ISO8859_6, "ISO_8859_7": charmap.ISO8859_7, "ISO_8859_8": charmap.ISO8859_8,
	"KOI8R": charmap.KOI8R, "KOI8U": charmap.KOI8U, "WIN866": charmap.CodePage866, "WIN874": charmap.Windows874,
	"WIN1250": charmap.Windows1250, "WIN1251": charmap.Windows1251, "WIN1252": charmap.Windows1252,
	"WIN1253": charmap.Windows1253, "WIN1254": charmap.Windows1254, "WIN1255": charmap.Windows1255,
	"WIN1256": charmap.Windows1256, "WIN1257": charmap.Windows1257, "WIN1258": charmap.Windows1258,
}

const (
	encodingUTF8 = "UTF8"
	// encodingRaw switches the conversion off, as the encoding of either the client or the database.
	encodingRaw = "SQL_ASCII"
	// minTruncated is the shortest length of a truncated name in bytes.
	minTruncated = maxName - (utf8.UTFMax - 1)
)

// decode converts name from an encoding to UTF-8. ok is false if the encoding has no decoder.
func decode(name, encoding string) (text string, ok bool) {
	letters := singleByteEncodings[encoding]
	if letters == nil {
		return name, encoding == encodingUTF8
	}
	runes := make([]rune, len(name))
	for i := range len(name) {
		runes[i] = letters.DecodeByte(name[i])
	}
	return string(runes), true
}

// outline returns the key of rule 3, in which one byte replaces each run of non-ASCII bytes. No conversion changes it.
func outline(name string) string {
	name = strings.TrimLeft(name, "_") // as in lowerLetters
	b := make([]byte, 0, len(name))
	for i := range len(name) {
		if c := min(name[i], utf8.RuneSelf); c < utf8.RuneSelf || i == 0 || name[i-1] < utf8.RuneSelf {
			b = append(b, c)
		}
	}
	return string(b)
}

// spellings indexes the names of a catalog for the rules above.
type spellings struct {
	encoding  string              // of the database
	byLetters map[string][]string // non-ASCII names, by the key of rule 1 or 2
	byOutline map[string][]string // the same names, by the key of rule 3
	long      []string            // names that may have been truncated
}

// newSpellings indexes the names by which g can be searched.
func newSpellings(g *graph, encoding string) spellings {
	s := spellings{encoding: encoding, byLetters: make(map[string][]string), byOutline: make(map[string][]string)}
	var all []string
	add := func(name string) {
		if !ascii(name) || len(name) >= minTruncated {
			all = append(all, name)
		}
	}
	for _, names := range []map[string][]int32{g.userFunctions, g.triggers, g.procs, g.relations, g.reports, g.types, g.overloads} {
		for name := range names {
			add(name)
		}
	}
	for name := range g.transitionTables {
		add(name)
	}
	for _, name := range sorted(all) {
		if len(name) >= minTruncated {
			s.long = append(s.long, name)
		}
		letters, _ := lowerLetters(name, encoding)
		s.byLetters[letters] = append(s.byLetters[letters], name)
		s.byOutline[outline(name)] = append(s.byOutline[outline(name)], name)
	}
	return s
}

// lowerLetters returns the key of rule 1 and true, or that of rule 2 and false. It omits the prefix of an array type.
func lowerLetters(name, encoding string) (key string, decoded bool) {
	if key, decoded = decode(strings.TrimLeft(name, "_"), encoding); decoded {
		key = strings.ToLower(key)
	}
	return key, decoded
}

// comparesExactly reports whether rule 1 or 2 applies to names in the given encoding.
func (s *spellings) comparesExactly(encoding string) bool {
	_, ours := decode("", s.encoding)
	_, theirs := decode("", encoding)
	return ours && theirs || encoding == s.encoding
}

// key returns the key by which a name in the encoding of is compared, if the code has the given encoding.
func (s *spellings) key(name, of, encoding string) string {
	if !s.comparesExactly(encoding) {
		return outline(name)
	}
	letters, _ := lowerLetters(name, of)
	return letters
}

// match returns the names in the catalog for which the non-ASCII ones among names may stand, and all other names. work
// counts the comparisons. The result is incomplete if that exceeds maxRespellWork.
func (s *spellings) match(names []string, encoding string) (found []string, work int) {
	index := s.byOutline
	if s.comparesExactly(encoding) {
		index = s.byLetters
	}
	added := make(map[string]bool)
	for _, name := range names {
		if ascii(name) || work > maxRespellWork {
			found = append(found, name)
			continue
		}
		key := s.key(name, encoding, encoding)
		matches := index[key]
		if mayGrowTooLong := encoding != s.encoding && len(name)*utf8.UTFMax > maxName; mayGrowTooLong {
			work += len(s.long)
			for _, long := range s.long {
				if strings.HasPrefix(key, s.key(long, s.encoding, encoding)) {
					matches = append(slices.Clip(matches), long)
				}
			}
		}
		switch {
		case len(matches) == 0:
			found = append(found, name)
		case !added[key] || len(matches) > len(index[key]):
			found, added[key], work = append(found, matches...), true, work+len(matches)
		}
	}
	return found, work
}

// respell returns u with its non-ASCII names spelled as in the catalog. encoding is that of the code, or "" for the
// database's. respell does not modify u.
func (s *spellings) respell(u *uses, encoding string) (out *uses, work int) {
	if encoding == "" || encoding == encodingRaw || s.encoding == encodingRaw {
		encoding = s.encoding
	}
	if encoding == encodingUTF8 && s.encoding == encodingUTF8 {
		return u, 0
	}
	out = new(*u)
	for _, list := range out.lists() {
		if list != &out.settings && slices.ContainsFunc(*list, func(name string) bool { return !ascii(name) }) {
			names, more := s.match(sorted(*list), encoding)
			*list, work = names, work+more
		}
	}
	if u.truncated || work > maxRespellWork {
		out.facts |= factsAnyTable
	}
	return out, work
}

// maxRespellWork limits the comparisons for one list of names.
const maxRespellWork = 1 << 16

// overrides returns Classifier.override for the names in the catalog. The configuration is in UTF-8.
func (s *spellings) overrides(c *Classifier) func(name string) override {
	if s.encoding == encodingUTF8 {
		return c.override
	}
	return func(name string) override {
		text, decoded := decode(name, s.encoding)
		if !decoded && !ascii(name) {
			for listed := range c.writeFunctions {
				if outline(listed) == outline(name) {
					return overrideWrite
				}
			}
		}
		return c.override(text)
	}
}
