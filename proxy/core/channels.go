package core

import (
	"slices"

	"github.com/pgproxy/pgproxy/lb"
)

// maxChannels limits the number of tracked channels plus the LISTEN and UNLISTEN statements of the open
// transaction. A session that exceeds it listens on its own connection and is pinned to that connection.
const maxChannels = 1024

// addListen records a LISTEN or UNLISTEN in the open transaction. An empty name means that the channel is
// unknown, which pins the session.
func (own *settings) addListen(kind lb.Effect, name string) {
	count := int(own.listenCount)
	if kind == lb.EffectListen {
		count += len(own.channels)
	} else {
		count -= len(own.channels) // always leave room to UNLISTEN every channel
	}
	if name == "" || count >= maxChannels {
		own.unknownChannels = true
		own.pins |= pinListen
		return
	}
	own.listenCount++
	own.uncommitted = append(own.uncommitted, setting{kind: kind, names: []string{name}})
}

// noteListen records a statement that succeeded, if its command tag is LISTEN or UNLISTEN. The change takes
// effect at commit. The channel name comes from the statement's classification v, and is unknown if v is nil
// or covers several statements.
func (own *settings) noteListen(v *lb.Verdict, tag []byte) {
	// Ignore other commands. Also ignore a multi-statement query whose statements were classified separately
	// (v.Steps), because applySteps records its LISTEN and UNLISTEN commands after the whole query succeeds.
	if string(tag) != "LISTEN" && string(tag) != "UNLISTEN" || v != nil && v.Steps {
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

// appliedTo returns the channel list that results from applying e, a LISTEN, UNLISTEN or DISCARD ALL, to
// channels.
func (e *setting) appliedTo(channels []string) []string {
	switch {
	case e.kind != lb.EffectListen:
		return slices.DeleteFunc(slices.Clone(channels), func(name string) bool { return e.kind == lb.EffectDiscardAll || e.sets(allChannels) || e.sets(name) })
	case !slices.Contains(channels, e.names[0]):
		return append(slices.Clip(channels), e.names[0])
	}
	return channels
}

// wantedChannels returns the channels on which the shared LISTEN connection should listen for this session.
// They include channels added by the open transaction.
func (own *settings) wantedChannels() []string {
	if !own.sharesListens {
		return nil
	}
	channels := slices.Clone(own.channels)
	if own.listenCount == 0 {
		return channels
	}
	var added []string
	seen := make(map[string]bool)
	for i := range own.uncommitted {
		if e := &own.uncommitted[i]; e.kind == lb.EffectListen && !seen[e.names[0]] {
			added, seen[e.names[0]] = append(added, e.names[0]), true
		}
	}
	return append(channels, Without(added, channels)...)
}

// Without returns the elements of channels that are not in others, in their original order. It needs no hash table in the
// usual cases, in which one list is short or the two are nearly equal.
func Without(channels, others []string) (rest []string) {
	ahead := others
	for _, name := range channels {
		if i := slices.Index(ahead[:min(2, len(ahead))], name); i >= 0 {
			ahead = ahead[i+1:]
		} else {
			rest = append(rest, name)
		}
	}
	const few = 4
	if min(len(rest), len(others)) <= few {
		return slices.DeleteFunc(rest, func(name string) bool { return slices.Contains(others, name) })
	}
	excluded := make(map[string]bool, len(others))
	for _, name := range others {
		excluded[name] = true
	}
	return slices.DeleteFunc(rest, func(name string) bool { return excluded[name] })
}

// committedChannels returns the channels from the session's committed LISTEN statements. knowsChannels
// reports whether that list is complete.
func (own *settings) committedChannels() []string { return own.channels }
func (own *settings) knowsChannels() bool         { return !own.unknownChannels }

// requireOwnListen records that the session's own connection must run LISTEN for all channels.
// ownListenRequired reports whether that is still pending, and clearOwnListen marks it as done.
func (own *settings) requireOwnListen()       { own.needsOwnListen = true }
func (own *settings) ownListenRequired() bool { return own.needsOwnListen }
func (own *settings) clearOwnListen()         { own.needsOwnListen = false }
