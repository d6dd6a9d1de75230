package lb

import "reflect"

// Size estimates the memory used by the catalog and the cached rows from which it was built, in bytes,
// excluding the built-in functions. Databases that share this memory have the same *Catalog, so it can be
// counted once. The size of a nil catalog is 0.
func (c *Catalog) Size() int {
	if c == nil {
		return 0
	}
	return c.size
}

const (
	// rowOverhead is the size of a snapshotRow with its entry in the map, in bytes.
	rowOverhead = 130
	// nameOverhead is the size of an entry in one of the graph's maps, in bytes.
	nameOverhead = 80
)

// estimateSize computes Catalog.Size.
func estimateSize(g *graph, objects []*object) int {
	size := len(objects)*(rowOverhead+int(reflect.TypeFor[object]().Size())) + cap(g.nodes)*int(reflect.TypeFor[node]().Size())
	size += cap(g.keyedTables) * int(reflect.TypeFor[keyedTable]().Size())
	for _, o := range objects {
		size += len(o.name) + len(o.indexes)
		if o.uses == nil {
			continue
		}
		size += int(reflect.TypeFor[uses]().Size())
		for _, list := range o.uses.lists() {
			size += stringHeader * cap(*list)
			for _, name := range *list {
				size += len(name)
			}
		}
		for _, list := range o.uses.oids() {
			size += 4 * cap(*list)
		}
	}
	for i := range g.nodes {
		size += 4 * cap(g.nodes[i].next)
		if details := g.nodes[i].details; details != nil {
			size += int(reflect.TypeFor[nodeDetails]().Size()) + len(details.why)
		}
	}
	for _, names := range []map[string][]int32{g.userFunctions, g.triggers, g.procs, g.relations, g.types, g.attributes} {
		size += nameOverhead * len(names)
	}
	return size + 2*nameOverhead*len(g.spellings.byLetters)
}
