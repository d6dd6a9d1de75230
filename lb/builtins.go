package lb

import "math"

// builtinFunctions is the part of a catalog that describes PostgreSQL's built-in functions. They make up most
// of a typical catalog and have no outgoing edges in the graph, so the catalogs of all databases can share
// one copy. It is immutable.
type builtinFunctions struct {
	id       [16]byte // digest of the pg_proc rows
	nodes    []node   // nodes[i] has the number firstBuiltinNode + i in each graph
	byOID    map[uint32]int32
	volatile map[int32]bool
	kinds    map[string]function

	// These maps give the nodes of built-in functions by name: ordinary functions, functions that the
	// notation t.f may call, and trigger functions. They omit the nodes of functions that cannot affect a
	// verdict.
	functions, attributes, triggers map[string][]int32
}

// firstBuiltinNode is the number of the first built-in function's node. The nodes of user-defined objects are
// numbered from 0.
const firstBuiltinNode int32 = math.MinInt32

func newBuiltinFunctions(id [16]byte, objects []*object) *builtinFunctions {
	b := &builtinFunctions{
		id: id, nodes: make([]node, len(objects)), byOID: make(map[uint32]int32, len(objects)), volatile: make(map[int32]bool),
		kinds: make(map[string]function), functions: make(map[string][]int32), attributes: make(map[string][]int32), triggers: make(map[string][]int32),
	}
	for i, o := range objects {
		n, f := firstBuiltinNode+int32(i), builtinFacts(o.name, o.volatile)
		b.nodes[i] = node{details: &nodeDetails{name: o.name, why: "function " + o.name, builtin: true}, facts: f, read: -1, written: -1}
		b.byOID[o.oid] = n
		if o.volatile {
			b.volatile[n] = true
		}
		var effective []int32
		if f != 0 {
			effective = []int32{n}
		}
		switch o.routine {
		case routineFunction:
			b.kinds[o.name] = b.kinds[o.name].with(o)
			b.functions[o.name] = append(b.functions[o.name], effective...)
			if o.hasArguments && f != 0 {
				b.attributes[o.name] = append(b.attributes[o.name], n)
			}
		case routineTrigger:
			b.triggers[o.name] = append(b.triggers[o.name], effective...)
		}
	}
	return b
}
