package configs

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// unknownKey returns the error message for a key that the section does not have, with a suggestion if
// possible.
func unknownKey(key string, section reflect.Type) string {
	fields := fieldsOf(section)
	// Never suggest a similar key for "password" or "secret", because that key would accept the secret as an
	// ordinary value.
	for _, secret := range []string{"password", "secret"} {
		if _, ok := fields[secret+"_file"]; ok && strings.EqualFold(key, secret) {
			return fmt.Sprintf("secrets must be in separate files: use %s_file", secret)
		}
	}
	if strings.EqualFold(key, "password") || strings.EqualFold(key, "secret") {
		return "unknown key; secrets must be in separate files, not in the configuration"
	}
	names := make([]string, 0, len(fields))
	for name := range fields {
		names = append(names, name)
	}
	slices.Sort(names)
	best, bestDistance := "", 3
	for _, name := range names {
		a, b := normalizeKey(key), normalizeKey(name)
		// Scale the allowed distance with the length, because almost any two short words are two edits apart.
		if dist := distance(a, b); dist < bestDistance && dist*3 <= max(len(a), len(b)) {
			best, bestDistance = name, dist
		}
	}
	if best == "" {
		for _, name := range names {
			// Recognize names from other products, such as pool_mode for pool.mode.
			if inner := section.Field(fields[name]).Type; inner.Kind() == reflect.Struct {
				for innerKey := range fieldsOf(inner) {
					if normalizeKey(name+innerKey) == normalizeKey(key) {
						return fmt.Sprintf("unknown key; did you mean %s.%s?", name, innerKey)
					}
				}
			}
		}
		return "unknown key"
	}
	return fmt.Sprintf("unknown key; did you mean %s?", best)
}

// normalizeKey removes case and separators, so that maxClients, max-clients and max_clients are equal.
func normalizeKey(key string) string {
	return strings.ToLower(strings.NewReplacer("_", "", "-", "").Replace(key))
}

// distance returns the edit distance between a and b: the number of byte insertions, deletions, replacements
// and adjacent swaps (optimal string alignment).
func distance(a, b string) int {
	if len(a) > 64 || len(b) > 64 {
		return max(len(a), len(b)) // no valid key is this long
	}
	rows := make([][]int, len(a)+1)
	for i := range rows {
		rows[i] = make([]int, len(b)+1)
		rows[i][0] = i
	}
	for j := range rows[0] {
		rows[0][j] = j
	}
	for i := 1; i <= len(a); i++ {
		for j := 1; j <= len(b); j++ {
			cost := 1
			if a[i-1] == b[j-1] {
				cost = 0
			}
			rows[i][j] = min(rows[i-1][j]+1, rows[i][j-1]+1, rows[i-1][j-1]+cost)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				rows[i][j] = min(rows[i][j], rows[i-2][j-2]+1)
			}
		}
	}
	return rows[len(a)][len(b)]
}
