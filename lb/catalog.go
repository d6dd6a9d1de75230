package lb

import "strings"

// Catalog is what one database says about its functions and relations. It is
// immutable. Names are compared without their schemas, so that search_path does not
// matter: a name that is doubtful in one schema is doubtful in all.
type Catalog struct {
	id        [16]byte            // of the contents: equal catalogs share the cache's verdicts
	functions map[string]function // of the names that the database's own functions have; see function
	closure   *graph
	traits    Traits
	foreign   bool // a doubtful name has bytes above 127
	size      int
}

// Traits are what one database has that concerns those who share its connections one after the
// other.
type Traits struct {
	// FoldsSettings: a function declared IMMUTABLE reads a setting, so that a plan may have the
	// setting of who made it. Plans must be dropped between two sessions.
	FoldsSettings bool
	// TypesByPath: a function in PL/pgSQL declares variables of types that search_path finds. It
	// stays compiled, so that a connection serves one search_path only.
	TypesByPath bool
	// TypesEscape: some type has a check or a cast that is not proven to stay read-only (Verdict.StaysReadOnly).
	TypesEscape bool
}

// Traits returns those of the database. Without a catalog all are to be assumed.
func (c *Catalog) Traits() Traits {
	if c == nil {
		return Traits{FoldsSettings: true, TypesByPath: true, TypesEscape: true}
	}
	return c.traits
}

// ChangedSettings returns the folded names of all settings that something in the database changes.
// The caller must not write to them. A nil catalog has none.
func (c *Catalog) ChangedSettings() []string {
	if c == nil {
		return nil
	}
	return c.closure.settings
}

// function is what holds for any of the functions of one name, in whatever schema.
type function struct {
	volatile bool
	argument bool // a volatile one takes an argument, so that t.f may call it
}

// with adds another function of the same name.
func (f function) with(o *object) function {
	return function{volatile: f.volatile || o.volatile, argument: f.argument || o.volatile && o.argument}
}

// function returns what holds for the functions of a name, and whether there are any.
func (c *Catalog) function(name string) (f function, ok bool) {
	if f, ok = c.functions[name]; !ok {
		f, ok = c.closure.builtins.kinds[name]
	}
	return f, ok
}

// newCatalog builds a catalog from the built-in functions and the database's own objects.
func newCatalog(id [16]byte, builtins *builtinFunctions, objects []*object) *Catalog {
	typed := findTypes(objects)
	c := &Catalog{id: id, functions: make(map[string]function), closure: buildGraph(builtins, objects, typed)}
	for _, o := range objects {
		if o.kind != objectFunction || o.routine != routineFunction {
			continue
		}
		f, _ := c.function(o.name)
		c.functions[o.name] = f.with(o)
		c.foreign = c.foreign || o.volatile && !ascii(o.name)
	}
	c.traits = c.closure.traits(objects, typed)
	c.size = estimateSize(c.closure, objects)
	return c
}

func ascii(s string) bool {
	return strings.IndexFunc(s, func(r rune) bool { return r >= 0x80 }) < 0
}
