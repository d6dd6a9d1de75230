package lb

// call classifies a CALL statement by looking up the procedure in the catalog.
func (p *classification) call(st statement) {
	p.effects |= EffectCall
	p.evaluates = true
	i := 1
	for st.at(i+1).self('.') && st.at(i+2).ident() {
		i += 2
	}
	name := st.at(i).text
	switch {
	case p.c.declaredSessionNeutral(name) && (p.cat == nil || p.cat.closure.procs[name] == nil):
	case p.cat == nil, p.cat.closure.procs[name] == nil, len(name) > maxName, !ascii(name):
		p.effects |= EffectMayChangeState | EffectSurvivesReset
		p.unknown = true
	default:
		p.addRoutine(&uses{procedures: []string{name}})
	}
	if i+1 < len(st) {
		p.scan(st.part(i+1, len(st)), true)
	}
}

// do classifies a DO statement by analyzing its PL/pgSQL code. A block that cannot be analyzed, such as one
// in another language, is assumed to change the session and the schema.
func (p *classification) do(st statement) {
	p.effects |= EffectCall
	p.evaluates = true
	var source *token
	language, plain := "plpgsql", true
	for i := 1; i < len(st); i++ {
		switch {
		case st[i].kind == kindText && source == nil:
			source = &st[i]
		case st[i].is("language") && st.at(i+1).ident():
			i++
			language = st[i].text
		case st[i].is("language") && st.at(i+1).kind == kindText:
			i++
			language = st[i].value
		default: // a string with escapes, or a syntax error
			plain = false
		}
	}
	switch {
	case !plain || source == nil || language != "plpgsql":
		p.effects |= EffectMayChangeState | EffectSurvivesReset | EffectDDL
		return
	case p.cat == nil:
		p.effects |= EffectMayChangeState | EffectSurvivesReset | EffectDDL
		p.unknown = true
		return
	}
	body := readBody(source.value, "plpgsql", p.budget)
	p.addRoutine(&body)
	if body.facts&factDDL != 0 {
		p.effects |= EffectDDL
	}
}

// addRoutine adds the facts and effects of a procedure or DO block that the statement runs.
func (p *classification) addRoutine(u *uses) {
	done := p.follow(u, false)
	done.facts |= factsOfHost // the routine's columns and constants are not examined
	p.effects |= done.facts.effects()
	p.proof.add(&done)
}
