package inputlimit

import (
	"errors"
	"fmt"
	"regexp"
	"regexp/syntax"
)

const (
	maxPattern = 16 << 10 // bytes of one regular expression
	// maxCompiled limits the estimated memory of a file's regular expressions, in bytes. The 7 bytes of a{1000} compile to
	// 1,000 instructions.
	maxCompiled = 32 << 20
)

// ErrPatterns is the error of Patterns.Compile from the moment the limit for the whole file is exceeded.
var ErrPatterns = errors.New("the regular expressions of this file need more than 32 MB")

// Patterns compiles the regular expressions of one file within a common memory limit. The zero value is ready to use.
type Patterns struct{ used int }

// Compile is regexp.Compile within the limits.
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

// compiledSize estimates the bytes of the program for re. The parser has limited nested repetition to 1,000 copies.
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
