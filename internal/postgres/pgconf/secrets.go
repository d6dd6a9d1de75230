package pgconf

import (
	"regexp"
	"strings"
)

var (
	// keywordValue matches a well-formed part of a connection string.
	keywordValue = regexp.MustCompile(`(?:^|\s)(\w+)\s*=\s*(?:'(?:[^'\\]|\\.)*'|[^\s']*)`)
	// settingOption matches an option of the program postgres, or the argument of -c, that assigns a setting.
	settingOption = regexp.MustCompile(`(?s)^(?:--|-c\s*)?([\w.-]+)=(.*)$`)
)

// Secrets returns the texts that may be secret in a server's settings and in the options of its command line: commands,
// the settings of extensions, and the passwords and malformed parts of connection strings.
func Secrets(settings map[string]string, options ...string) (secrets []string) {
	add := func(name, value string) {
		switch name = strings.ToLower(strings.ReplaceAll(name, "-", "_")); {
		case strings.HasSuffix(name, "conninfo"):
			secrets = append(secrets, keywordValue.ReplaceAllStringFunc(value, onlyPassword))
		case strings.HasSuffix(name, "_command"), strings.Contains(name, "."):
			secrets = append(secrets, value)
		}
	}
	for name, value := range settings {
		add(name, value)
	}
	for _, option := range options {
		if m := settingOption.FindStringSubmatch(option); m != nil {
			add(m[1], m[2])
		}
	}
	return secrets
}

// onlyPassword returns a match of keywordValue if it holds a password or a key, and otherwise a space.
func onlyPassword(pair string) string {
	keyword := keywordValue.FindStringSubmatch(pair)[1]
	if strings.HasSuffix(keyword, "password") || strings.HasSuffix(keyword, "_secret") || strings.HasSuffix(keyword, "_key") {
		return pair
	}
	return " "
}
