package auth

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
)

// This file keeps passwords out of error messages about pg_hba.conf and pg_ident.conf. A typo can turn any
// part of a password into a field, an option or a file name, so the parser cannot recognize a secret by how
// it interprets a token. Secrets are hidden by position instead: everything from the first token that may
// begin a secret to the end of the line.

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

// publicText marks an argument of an error message as safe to show. It is never hidden.
type publicText string

// quotable records which tokens of a line may appear in error messages. The zero value allows none.
type quotable struct {
	all    bool
	tokens []string // the tokens before the first possible secret
}

// quotableOf determines which tokens of a line are safe to show in error messages.
func quotableOf(fields [][]token) quotable {
	var q quotable
	for _, field := range fields {
		for _, t := range field {
			if m := optionName.FindStringSubmatch(t.text); m != nil && !slices.Contains(publicOptions, m[1]) {
				// An option that is not known to be harmless may be a misspelled ldapbindpasswd, so error
				// messages may show only its name.
				q.tokens = append(q.tokens, m[1])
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

// quotableOfRule determines which tokens of a pg_hba.conf line are safe to show in error messages. If the
// line does not begin like a rule, none are. Such a line may be the rest of a wrapped line, or come from a
// password file that was configured by mistake.
func quotableOfRule(fields [][]token) quotable {
	first := strings.ToLower(fields[0][0].text)
	beginsRule := slices.ContainsFunc([]string{"host", "local", "include", "@"}, func(s string) bool { return strings.HasPrefix(first, s) })
	if !beginsRule || strings.Contains(first, ":") {
		return quotable{}
	}
	return quotableOf(fields)
}

// sprintf is like fmt.Sprintf, but hides arguments that may be secret. An argument is shown if it is a
// publicText or part of a token that q allows. An error argument is assumed to quote the preceding argument,
// and is shown only if that argument is.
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
