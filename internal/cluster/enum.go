package cluster

import (
	"fmt"
	"slices"
)

// enumName returns the name of an enum value. For an unknown value it returns the name of the zero value.
func enumName[T ~uint8](words []string, value T) string {
	if int(value) >= len(words) {
		return words[0]
	}
	return words[value]
}

// parseEnum sets value to the enum value whose name is text. For an unknown name it returns ErrUnknown and
// leaves value unchanged.
func parseEnum[T ~uint8](value *T, words []string, text []byte, what string) error {
	i := slices.Index(words, string(text))
	if i < 0 {
		return fmt.Errorf("parse %s %q: %w", what, text, ErrUnknown)
	}
	*value = T(i)
	return nil
}
