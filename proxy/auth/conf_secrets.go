package auth

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/inputlimit"
)

// A typing error can turn any part of a password into a field, an option or a file name, so the parser cannot tell a
// secret by the role that it gives to a token. Instead, every error message passes through a quotable, which decides by
// position: from the first token that may begin a secret to the end of the line, nothing is quoted.

// hidden replaces text that may be part of a secret.
var hidden inputlimit.Hidden

var (
	// secretWord matches ldapbindpasswd, radiussecrets, most misspellings of them, and a URL with a password.
	secretWord = regexp.MustCompile(`(?i)bindp|passw.|pwd|secrets?\b|://.*@`)
	// optionName matches the beginning of a token that is written like an option.
	optionName = regexp.MustCompile(`^([a-z_]+)=`)
)

// publicOptions are the options whose values are not secret.
var publicOptions = []string{
	"clientcert", "clientname", "map", "ldapurl", "ldapport", "ldapscheme", "ldaptls", "ldapserver", "ldapprefix", "ldapsuffix",
	"ldapbasedn", "ldapbinddn", "ldapsearchattribute", "ldapsearchfilter",
}

// word is an argument of an error message that the program has chosen. It is never hidden.
type publicText string

// quotable says what the error messages about one line may quote. The zero value allows nothing.
type quotable struct {
	all    bool
	tokens []string // those in front of the first possible secret
}

// quotableOf examines the fields of a line.
func quotableOf(fields [][]token) quotable {
	var q quotable
	for _, field := range fields {
		for _, t := range field {
			if m := optionName.FindStringSubmatch(t.text); m != nil && !slices.Contains(publicOptions, m[1]) {
				q.tokens = append(q.tokens, m[1]) // it may be a misspelled ldapbindpasswd
				return q
			}
			if t.text != MethodPassword.String() && secretWord.MatchString(t.text) {
				return q
			}
			q.tokens = append(q.tokens, t.text)
		}
	}
	return quotable{all: true}
}

// quotableOfRule is quotableOf for an HBA file. A line that does not begin like a rule may be the rest of a wrapped line, or
// belong to a password file that was named by mistake.
func quotableOfRule(fields [][]token) quotable {
	first := strings.ToLower(fields[0][0].text)
	beginsRule := slices.ContainsFunc([]string{"host", "local", "include", "@"}, func(s string) bool { return strings.HasPrefix(first, s) })
	if !beginsRule || strings.Contains(first, ":") {
		return quotable{}
	}
	return quotableOf(fields)
}

// sprintf is fmt.Sprintf that hides each argument, except a word, unless it is quotable. It takes an error for an
// explanation of the arguments in front of it, and hides the error with them.
func (q quotable) sprintf(format string, args ...any) string {
	if q.all {
		return fmt.Sprintf(format, args...)
	}
	args = slices.Clone(args)
	explains := false
	for i, arg := range args {
		switch arg.(type) {
		case publicText:
		case error:
			if !explains {
				args[i] = hidden
			}
		default:
			text := fmt.Sprint(arg)
			if explains = slices.ContainsFunc(q.tokens, func(t string) bool { return strings.Contains(t, text) }); !explains {
				args[i] = hidden
			}
		}
	}
	return strings.ReplaceAll(fmt.Sprintf(format, args...), fmt.Sprint(hidden, ": ", hidden), hidden.String())
}
