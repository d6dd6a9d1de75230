// Package prepare holds the parts of pool.prepare that sessions share: the compiled rules, the counters that
// tell which statements repeat and which constants vary, and the trials that find slow plans. Package core prepares
// the statements.
package prepare

import (
	"errors"
	"fmt"
	"hash/crc32"
	"regexp"
	"slices"

	"github.com/pgproxy/pgproxy/proxy/pool"
)

// Rules is the compiled form of pool.prepare. It is immutable. A nil *Rules matches no session.
type Rules struct{ list []Rule }

// Rule is one entry of pool.prepare.
type Rule struct {
	// ID is equal for rules that have the same exceptions.
	ID uint32
	// Constants is nil unless the rule also prepares simple queries.
	Constants      *Constants
	user, database *regexp.Regexp // nil matches every name
	except         []*regexp.Regexp
}

// NewRules compiles the entries. It returns nil if there are none. The error lists every pattern that is not a
// valid regular expression.
func NewRules(entries []pool.PrepareRule) (*Rules, error) {
	if len(entries) == 0 {
		return nil, nil
	}
	var errs []error
	compile := func(pattern string) *regexp.Regexp {
		re, err := regexp.Compile(pattern)
		errs = append(errs, err)
		return re
	}
	whole := func(pattern string) *regexp.Regexp {
		// Check the bare pattern first, because "a)(b" would compile inside the group.
		if pattern == "" || compile(pattern) == nil {
			return nil
		}
		return compile(`\A(?:` + pattern + `)\z`)
	}
	r := &Rules{}
	for _, e := range entries {
		rule := Rule{ID: crc32.ChecksumIEEE(fmt.Appendf(nil, "%q", e.Except)), user: whole(e.User), database: whole(e.Database)}
		if e.Constants {
			rule.Constants = NewConstants()
		}
		for _, pattern := range e.Except {
			rule.except = append(rule.except, compile(pattern))
		}
		r.list = append(r.list, rule)
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	return r, nil
}

// Match returns the first rule that applies to a session, or nil.
func (r *Rules) Match(user, database string) *Rule {
	for i := 0; r != nil && i < len(r.list); i++ {
		if rule := &r.list[i]; matches(rule.user, user) && matches(rule.database, database) {
			return rule
		}
	}
	return nil
}

// Covers reports whether a rule applies to some user of the database.
func (r *Rules) Covers(database string) bool {
	return r != nil && slices.ContainsFunc(r.list, func(rule Rule) bool { return matches(rule.database, database) })
}

// Excepts reports whether the query string must stay unnamed. r may be nil.
func (r *Rule) Excepts(sql []byte) bool {
	return r != nil && slices.ContainsFunc(r.except, func(re *regexp.Regexp) bool { return re.Match(sql) })
}

func matches(re *regexp.Regexp, name string) bool { return re == nil || re.MatchString(name) }
