// Package setuptest helps test package setup and the packages below it. [CheckRedirections] checks that a command
// follows the rules of package hostfs.
package setuptest
