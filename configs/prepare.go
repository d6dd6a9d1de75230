package configs

import "fmt"

// preparePatterns validates the regular expressions of pool.prepare.
func (v validator) preparePatterns() {
	for i, r := range v.Pool.PrepareRules() {
		path := fmt.Sprintf("pool.prepare[%d]", i)
		v.pattern(path+".user", r.User)
		v.pattern(path+".database", r.Database)
		for j, pattern := range r.Except {
			at := fmt.Sprintf("%s.except[%d]", path, j)
			if v.pattern(at, pattern); pattern == "" {
				v.fault(at, "must not be empty, because it would match every statement")
			}
		}
	}
}
