package session

import (
	"slices"

	"github.com/pgproxy/pgproxy/lb"
)

// maxChannels bounds the channels that the session follows by name, together with the LISTEN and UNLISTEN statements of its
// open transaction. With more it listens on its own connection, and keeps that.
const maxChannels = 1024

// listen adds a LISTEN, or an UNLISTEN, to what the open transaction has set.
func (own *settings) addListen(kind lb.Effect, name string) {
	count := int(own.listenCount)
	if kind == lb.EffectListen {
		count += len(own.channels)
	} else {
		count -= len(own.channels) // there is room to undo all
	}
	if name == "" || count >= maxChannels {
		own.unknownChannels = true
		own.pins |= pinListen
		return
	}
	own.listenCount++
	own.uncommitted = append(own.uncommitted, setting{kind: kind, names: []string{name}})
}

// noteListen is called when LISTEN or UNLISTEN has succeeded. It counts when its transaction commits. v nil: it stands
// among other statements.
func (own *settings) noteListen(v *lb.Verdict, tag []byte) {
	if string(tag) != "LISTEN" && string(tag) != "UNLISTEN" || v != nil && v.Steps { // these are noted when all have succeeded
		return
	}
	kind := lb.EffectListen
	if string(tag) == "UNLISTEN" {
		kind = lb.EffectUnpin
	}
	name := ""
	if v != nil && v.Statements == 1 {
		name = v.Name
	}
	own.addListen(kind, name)
}

// appliedTo returns the channels to which a session listens behind a LISTEN, an UNLISTEN or a DISCARD ALL.
func (e *setting) appliedTo(channels []string) []string {
	switch {
	case e.kind != lb.EffectListen:
		return slices.DeleteFunc(slices.Clone(channels), func(name string) bool { return e.kind == lb.EffectDiscardAll || e.sets(allChannels) || e.sets(name) })
	case !slices.Contains(channels, e.names[0]):
		return append(slices.Clip(channels), e.names[0])
	}
	return channels
}

// listensTo returns the channels that the shared connection is to listen to for the session. Those of the open transaction are among them.
func (own *settings) wantedChannels() []string {
	if !own.sharesListens {
		return nil
	}
	channels := slices.Clone(own.channels)
	if own.listenCount == 0 {
		return channels
	}
	var added []string
	for i := range own.uncommitted {
		if e := &own.uncommitted[i]; e.kind == lb.EffectListen {
			added = append(added, e.names[0])
		}
	}
	return append(channels, Without(added, channels)...)
}

// Without returns the channels that are not among others, in their order and each once.
func Without(channels, others []string) (rest []string) {
	seen := make(map[string]bool, len(others))
	for _, name := range others {
		seen[name] = true
	}
	for _, name := range channels {
		if !seen[name] {
			seen[name] = true
			rest = append(rest, name)
		}
	}
	return rest
}

// listened returns the channels that the session listens to by its committed statements. knowsChannels reports that it listens
// to no others.
func (own *settings) committedChannels() []string { return own.channels }
func (own *settings) knowsChannels() bool         { return !own.unknownChannels }

// listenAgain has the session's own connection listen to all channels. listensAlone reports that it is to do so, listening is
// called when it does.
func (own *settings) requireOwnListen()       { own.needsOwnListen = true }
func (own *settings) ownListenRequired() bool { return own.needsOwnListen }
func (own *settings) clearOwnListen()         { own.needsOwnListen = false }
