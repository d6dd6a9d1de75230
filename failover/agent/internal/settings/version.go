package settings

import (
	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
)

// Convert gives the recorded entries the form that they have in another major version. Otherwise config unset or a
// failed start would bring back a value of the old one, such as its archive_command. convert returns false for an
// entry that the version lacks.
func (k *Keeper) Convert(convert func(name, value string) (string, bool)) error {
	k.busy.Lock()
	defer k.busy.Unlock()
	for _, entries := range []autoconf.Entries{k.record.Own, k.record.Applied, k.record.Started, k.record.Unverified} {
		for name, e := range entries {
			if e.Set {
				e.Value, e.Set = convert(name, e.Value)
				entries[name] = e
			}
		}
	}
	return k.save()
}

// Export writes the record to another file.
func (k *Keeper) Export(path string) error {
	k.busy.Lock()
	defer k.busy.Unlock()
	return disk.WriteJSON(path, k.record)
}

// Import replaces the record with a result of Export. The server must be stopped.
func (k *Keeper) Import(path string) error {
	err := disk.Copy(path, k.deps.RecordFile)
	k.Load()
	return err
}
