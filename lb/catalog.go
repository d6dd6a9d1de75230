package lb

import "strings"

// Catalog describes the functions and relations of one database. It is immutable. Names are compared without
// their schemas, so search_path does not matter. If an object in one schema requires the primary, so does the
// same name in every other schema.
type Catalog struct {
	id [16]byte // digest of the contents, so that equal catalogs share cached verdicts
	// functions holds only the names that have a user-defined function. Catalog.function also looks up the
	// built-in ones.
	functions        map[string]function
	closure          *graph
	traits           Traits
	foldsSetting     string // see FoldsSetting
	nonASCIIVolatile bool   // true if a volatile function has a non-ASCII name
	size             int
}

// Traits are the properties of a database that matter when sessions reuse each other's server connections.
type Traits struct {
	// FoldsSettings is true if a function declared IMMUTABLE reads a setting. A cached plan may then contain
	// the value from the session that created it, so plans must be discarded between sessions.
	FoldsSettings bool
	// TypesByPath is true if a PL/pgSQL function declares a variable whose type depends on search_path. The
	// compiled function stays cached, so a server connection can serve only one search_path.
	TypesByPath bool
	// TypesEscape is true if some type has a check constraint or cast that might leave a read-only
	// transaction or write in one. See [Verdict.StaysReadOnly].
	TypesEscape bool
}

// Traits returns the traits of the database. For a nil catalog, all traits are true.
func (c *Catalog) Traits() Traits {
	if c == nil {
		return Traits{FoldsSettings: true, TypesByPath: true, TypesEscape: true}
	}
	return c.traits
}

// FoldsSetting returns the name of a function that causes Traits.FoldsSettings, or "" if none is known.
func (c *Catalog) FoldsSetting() string {
	if c == nil {
		return ""
	}
	return c.foldsSetting
}

// ChangedSettings returns the lower-case names of all settings that any object in the database changes. The
// caller must not modify the slice. It returns nil for a nil catalog.
func (c *Catalog) ChangedSettings() []string {
	if c == nil {
		return nil
	}
	return c.closure.settings
}

// function summarizes all functions with the same name, in any schema. A field is true if it is true for at
// least one of them.
type function struct {
	volatile bool
	// hasArguments is true if a volatile function of this name takes arguments. PostgreSQL then accepts t.f
	// as a call of f(t).
	hasArguments bool
}

// with returns f extended by o, another function with the same name.
func (f function) with(o *object) function {
	return function{volatile: f.volatile || o.volatile, hasArguments: f.hasArguments || o.volatile && o.hasArguments}
}

// function returns the summary of the functions with the given name, and whether any exist.
func (c *Catalog) function(name string) (f function, ok bool) {
	if f, ok = c.functions[name]; !ok {
		f, ok = c.closure.builtins.kinds[name]
	}
	return f, ok
}

// overloads reports whether a user-defined function has the given name. It returns false for a nil catalog.
func (c *Catalog) overloads(name string) (ok bool) {
	if c != nil {
		_, ok = c.functions[name]
	}
	return ok
}

// newCatalog builds a catalog from the built-in functions and the user-defined objects.
func newCatalog(id [16]byte, builtins *builtinFunctions, objects []*object, encoding string) *Catalog {
	objects = withExtensions(objects)
	typed := pathDependentFunctions(objects)
	b := buildGraph(builtins, objects, typed, encoding)
	c := &Catalog{id: id, functions: make(map[string]function), closure: b.graph}
	for _, o := range objects {
		if o.kind != objectFunction || o.routine != routineFunction || o.guarded() {
			continue
		}
		f, _ := c.function(o.name)
		c.functions[o.name] = f.with(o)
		c.nonASCIIVolatile = c.nonASCIIVolatile || o.volatile && !ascii(o.name)
	}
	c.traits = c.closure.traits(objects, typed)
	c.foldsSetting = b.markFolding(objects)
	c.traits.FoldsSettings = c.foldsSetting != ""
	c.size = estimateSize(c.closure, objects)
	return c
}

func ascii(s string) bool {
	return strings.IndexFunc(s, func(r rune) bool { return r >= 0x80 }) < 0
}
