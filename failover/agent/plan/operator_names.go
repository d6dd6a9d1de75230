package plan

import (
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Generated reports whether pgproxy has written the given value of synchronous_standby_names, here or on the server of
// which this one is a copy. Only pgproxy assigns unique names. Its other values are recognized by their exact spelling.
func (v GuaranteeView) Generated(setting string) bool {
	names, err := cluster.ParseSyncNames(setting)
	if err != nil || setting == "" {
		return false
	}
	isUnique := func(name string) bool {
		return slices.ContainsFunc(v.State.Backends, func(b cluster.Backend) bool { return cluster.IsUniqueName(name, b.Name) })
	}
	return slices.ContainsFunc(names.Names, isUnique) || v.Own && setting == names.String()
}

// OperatorNames returns the operator's value of synchronous_standby_names, even if pgproxy's overrides it. It returns ""
// if there is none.
func (v GuaranteeView) OperatorNames() string {
	if v.Setting != "" && !v.Generated(v.Setting) {
		return v.Setting
	}
	return v.Beneath
}

// Receivers returns the application_names that the operator's value lets confirm commits, and that belong to no backend.
// A name without a connection counts too, because its receiver may be reconnecting. The exception is a list that pgproxy
// had replaced before a major upgrade, and that would otherwise block all commits after it.
func (v GuaranteeView) Receivers() (all []string) {
	list, err := cluster.ParseSyncNames(v.OperatorNames())
	if err != nil || list.Num == 0 {
		return nil
	}
	for _, s := range v.Senders {
		if s.Priority > 0 && s.Flush != 0 {
			all = append(all, s.Name)
		}
	}
	if u := v.State.Upgrade; u == nil || !u.AwaitsRebuild() {
		all = append(all, list.Names...)
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(name string) bool { return name == "*" || v.namesBackend(name) })
}

// namesBackend reports whether name is the name of a backend, or the application_name with which one streams.
func (v GuaranteeView) namesBackend(name string) bool {
	return slices.ContainsFunc(v.State.Backends, func(b cluster.Backend) bool {
		usesName := func(s Sender) bool { return s.Slot == SlotName(b.Name) && strings.EqualFold(s.Name, name) }
		return strings.EqualFold(name, b.Name) || slices.ContainsFunc(v.Senders, usesName)
	})
}
