package inputlimit

import (
	"errors"
	"fmt"
	"regexp"
	"regexp/syntax"
)

const (
	maxPattern = 16 << 10 // maximum length of one regular expression, in bytes
	// maxCompiled limits the estimated memory of all regular expressions in a file, in bytes. A length limit
	// is not enough: a{1000} has 7 bytes but compiles to 1,000 instructions.
	maxCompiled = 32 << 20
)

// ErrPatterns is returned by Patterns.Compile after the memory limit for the whole file has been exceeded.
var ErrPatterns = errors.New("the regular expressions of this file need more than 32 MB")

// Patterns compiles the regular expressions of one file under a shared memory limit. The zero value is ready
// to use.
type Patterns struct{ used int }

// Compile is like regexp.Compile, but enforces the limits on length and memory.
func (p *Patterns) Compile(pattern string) (*regexp.Regexp, error) {
	if len(pattern) > maxPattern {
		return nil, fmt.Errorf("the regular expression is longer than %d bytes", maxPattern)
	}
	if p.used <= maxCompiled {
		tree, err := syntax.Parse(pattern, syntax.Perl)
		if err != nil {
			return nil, err
		}
		p.used += 512 + compiledSize(tree)
	}
	if p.used > maxCompiled {
		return nil, ErrPatterns
	}
	return regexp.Compile(pattern)
}

// compiledSize estimates the size of re after compilation, in bytes. The parser has already limited nested
// repetition to 1,000 copies.
func compiledSize(re *syntax.Regexp) int {
	const instruction = 100
	size := instruction + 4*len(re.Rune)
	if re.Op == syntax.OpLiteral {
		size = instruction * len(re.Rune)
	}
	for _, sub := range re.Sub {
		size += compiledSize(sub)
	}
	if re.Op == syntax.OpRepeat {
		size *= max(re.Min, re.Max, 1)
	}
	return size
}
