package core

import "github.com/pgproxy/pgproxy/internal/postgres/pgwire"

// awaitsVacancy reports whether the queued messages must wait for Member.Vacate. base is the buffer of client input
// that starts with them.
func (in *input) awaitsVacancy(env Member, base []byte) bool {
	for i := range in.queued {
		m := &in.queued[i]
		if !m.vacates {
			continue
		}
		var parameters [][]byte
		if m.vacates = false; m.typ == pgwire.Bind {
			parameters = boundValues(m.bytes(base)[pgwire.HeaderLen:])
		}
		env.Vacate(m.sqlText(base), parameters)
	}
	in.vacates = env.Vacating()
	return in.vacates
}
