// Package configs parses and validates pgproxy's configuration file, pgproxy.yaml.
//
// It parses the file strictly, fills in defaults and checks every value. Unless the file is not valid YAML or
// exceeds a size limit, it reports all errors at once, up to a maximum number. Each has its line, column and
// YAML path. In this package's names, such an error is a Fault. Settings that this version does not implement
// are accepted with a warning. The directory also contains the reference file pgproxy.yaml, which documents
// every key.
//
// The package does not open the files that a configuration refers to; cmd/pgproxy does that. Secrets are
// never part of the configuration itself.
//
// The type of each section is declared in the package that uses it, such as proxy, lb or health. The
// remaining sections are declared here. Relative paths in the file are resolved against the file's directory.
//
// The syntax is YAML 1.2 without anchors, aliases and tags.
package configs
