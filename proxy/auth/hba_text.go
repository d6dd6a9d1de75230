package auth

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// RuleText is one rule of an HBA or ident file, without comments and extra spaces.
type RuleText struct {
	Text string
	// Secret holds the options that may contain a password, which Text omits. It is empty if there are none.
	Secret string
}

// ReadRuleTexts returns the rules of an HBA or ident file and of the files that it includes, with all @ lists
// expanded. Two files with the same result have the same effect.
func ReadRuleTexts(r io.Reader, name string) (all []RuleText, err error) {
	err = parseLines(r, name, hostFiles, quotableOfRule, func(_ *hbaParser, fields [][]token) {
		var text, secret []string
		for _, field := range fields {
			words := make([]string, len(field))
			for i, t := range field {
				if words[i] = t.text; t.quoted {
					words[i] = `"` + t.text + `"`
				}
			}
			if len(secret) > 0 || slices.ContainsFunc(field, mayHoldPassword) {
				secret = append(secret, strings.Join(words, ","))
			} else {
				text = append(text, strings.Join(words, ","))
			}
		}
		all = append(all, RuleText{strings.Join(text, " "), strings.Join(secret, " ")})
	})
	return all, err
}

// mayHoldPassword reports whether a token is an option that is not known to be harmless, or a URL with a password.
func mayHoldPassword(t token) bool {
	m := optionName.FindStringSubmatch(t.text)
	return m != nil && (!slices.Contains(publicOptions, m[1]) || m[1] == "ldapurl" && strings.Contains(t.text, "@"))
}

var errSharedInclude = errors.New("shared rules cannot refer to a file; write its content here, or keep these rules in auth.hba_file")

// ParseSharedHBA is like ParseHBA for rules that all members share. Such rules must not depend on a host's files, and
// must not contain a password, even in a comment.
func ParseSharedHBA(text, name string) (*HBA, error) {
	h, err := parseHBA(strings.NewReader(text), name, confFiles{
		read: func(string) ([]byte, error) { return nil, errSharedInclude },
		list: func(string) ([]string, error) { return nil, errSharedInclude },
	})
	if err != nil {
		return nil, err
	}
	rules, err := ReadRuleTexts(strings.NewReader(text), name)
	if strings.Contains(text, "ldapbindpasswd") || slices.ContainsFunc(rules, func(r RuleText) bool { return r.Secret != "" }) {
		return nil, fmt.Errorf("%s: shared rules cannot contain a password; keep these rules in auth.hba_file", name)
	}
	return h, err
}
