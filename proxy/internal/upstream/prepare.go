package upstream

import "github.com/pgproxy/pgproxy/proxy/internal/catalog"

// PrepareProof returns the fields Proof, Round and Roles of core.PrepareTerms. In a database in which a plan may
// contain the value of a setting, plans are discarded after each transaction, so nothing is prepared there.
func (d *Database) PrepareProof() (proof, round uint64, roles uint32) {
	known := d.Catalog.Current()
	if known.Trust != catalog.TrustProven || known.Catalog.Traits().FoldsSettings {
		return 0, 0, 0
	}
	roles, round = d.cluster.writes.SharedWrites()
	return known.Version, max(known.Round, round), roles
}

// SchemaRound returns the round of WAL position sampling that includes the catalog's last change, and the last statement
// through this member that may have changed roles.
func (d *Database) SchemaRound() uint64 {
	_, round := d.cluster.writes.SharedWrites()
	return max(d.Catalog.Current().Round, round)
}

// NameHash returns a checksum of the database's name.
func (d *Database) NameHash() uint32 { return d.nameHash }

// Repeats counts a sight of a statement in this database, and reports whether the statement repeats.
func (d *Database) Repeats(hash uint32, now int64) bool {
	return d.cluster.sights.Repeats(hash^d.nameHash, now)
}

// ForgetRepeats drops the count of a statement in this database.
func (d *Database) ForgetRepeats(hash uint32, now int64) {
	d.cluster.sights.Forget(hash^d.nameHash, now)
}

// NoteUnfit records that a statement must not be prepared under the given version of this database's schema.
func (d *Database) NoteUnfit(hash uint32, schema uint64) {
	d.cluster.unfit.Add(hash^d.nameHash, schema)
}

// IsUnfit reports whether NoteUnfit was called with these arguments.
func (d *Database) IsUnfit(hash uint32, schema uint64) bool {
	return d.cluster.unfit.Has(hash^d.nameHash, schema)
}
