package cluster

import (
	"errors"
	"time"
)

// Damage is the first error with which a standby has reported a damaged page.
type Damage struct {
	Error string    `json:"error"`
	Since time.Time `json:"since"`
}

// recordDamage handles KindDamaged.
func (e *edit) recordDamage(b *Backend, c Command) error {
	p := Problem{Kind: ProblemDamaged, Backend: b.Name, Detail: c.Reason}
	switch {
	case c.Reason == "":
		return errors.New("the command has no error")
	case c.Off && b.Damage.Error == c.Reason:
		b.Damage = Damage{}
		e.addEvent(p.event(true))
	case !c.Off && b.Damage.Error == "" && b.Recovery == nil:
		b.Damage = Damage{Error: c.Reason, Since: e.at}
		e.addEvent(p.event(false))
	}
	return nil
}

// damaged returns a problem for each damaged server that is not being rebuilt.
func (s *State) damaged() (all []Problem) {
	for i := range s.Backends {
		if b := &s.Backends[i]; b.Damage.Error != "" && b.Recovery == nil {
			all = append(all, Problem{Kind: ProblemDamaged, Backend: b.Name, Detail: b.Damage.Error, Since: b.Damage.Since})
		}
	}
	return all
}
