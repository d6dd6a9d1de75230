// Package site tests the static site that make site builds from the manual.
package site
