package lb

import (
	"hash/fnv"
	"slices"
	"strings"
)

// graphBuilder builds a graph from the objects of a catalog.
type graphBuilder struct {
	*graph
	function        map[uint32]int32 // node of each function, by OID
	relation        map[uint32]int32
	typ             map[uint32]int32
	operator        map[uint32]uint32  // OID of the function that implements each operator, by operator OID
	volatile        map[int32]bool     // set of the nodes that are volatile functions
	members         map[uint32]*object // functions that belong to an extension, by OID
	relationObjects map[uint32]*object // relations by OID
	// partitionKey maps the OID of a partitioned table to a node that stands for evaluating its partition key
	// and those of its ancestors.
	partitionKey map[uint32]int32
	// pathDependent is the set of functions that declare a variable whose type depends on search_path.
	pathDependent map[*object]bool
}

// buildGraph creates the nodes for all objects and connects each object with the objects that it refers to.
func buildGraph(builtins *builtinFunctions, objects []*object, typed map[*object]bool, encoding string) *graphBuilder {
	b := &graphBuilder{
		graph: &graph{
			userFunctions: make(map[string][]int32), triggers: make(map[string][]int32), procs: make(map[string][]int32),
			relations: make(map[string][]int32), types: make(map[string][]int32), transitionTables: make(map[string]bool),
			attributes: make(map[string][]int32), reports: make(map[string][]int32), guards: make(map[int32][]int32), overloads: make(map[string][]int32), builtins: builtins,
			zonedColumns: make(map[string]bool),
		},
		pathDependent: typed,
		function:      make(map[uint32]int32), relation: make(map[uint32]int32), typ: make(map[uint32]int32),
		operator: make(map[uint32]uint32), volatile: make(map[int32]bool), members: make(map[uint32]*object), relationObjects: make(map[uint32]*object), partitionKey: make(map[uint32]int32),
	}
	nodes := len(objects) // an estimate, which saves most copies of the largest slice
	for _, o := range objects {
		switch o.kind {
		case objectFunction:
			if o.extension != "" {
				b.members[o.oid] = o
			}
		case objectRelation:
			b.relationObjects[o.oid] = o
			nodes += nodesPerRelation + 1
		default: // other kinds need no index by OID
		}
		for _, name := range o.transitionTables {
			b.transitionTables[name] = true
		}
	}
	b.nodes = make([]node, 0, nodes+nodes/8)
	b.implicitCalls = b.addNode("")
	b.anyType = b.addNode("")
	for _, o := range objects {
		b.declare(o)
	}
	// Objects without a row type or array type were registered under OID 0, which is not a type.
	delete(b.typ, 0)
	for _, o := range objects {
		if o.guarded() {
			b.declareOverload(o)
		}
	}
	b.spellings = newSpellings(b.graph, encoding)
	for _, o := range objects {
		b.connect(o)
	}
	slices.Sort(b.settings)
	b.settings = slices.Compact(b.settings)
	b.prune()
	return b
}

// addNode appends a node to the graph and returns its number.
func (b *graphBuilder) addNode(name string) int32 {
	n := int32(len(b.nodes))
	b.nodes = append(b.nodes, node{read: -1, written: -1})
	if name != "" {
		b.describe(n).name = name
	}
	return n
}

// describe returns the details of node n for the caller to change.
func (b *graphBuilder) describe(n int32) *nodeDetails {
	if b.nodes[n].details == nil {
		b.nodes[n].details = new(nodeDetails)
	}
	return b.nodes[n].details
}

// tableBucket hashes a table name to its bucket. Unlike hash/maphash, it gives the same result in every
// process, so two tables that collide do so on all hosts.
func tableBucket(name string) int16 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(name)) // writing to a hash never fails
	return int16(h.Sum32() % TableBuckets)
}

// declare creates the nodes for o and registers them by OID and name.
func (b *graphBuilder) declare(o *object) {
	switch o.kind {
	case objectFunction:
		n := b.addNode(o.name)
		b.function[o.oid] = n
		b.describe(n).why = "function " + o.name
		if o.volatile {
			b.volatile[n] = true
		}
		switch o.routine {
		case routineFunction:
			if !o.guarded() {
				b.nameFunction(o, n)
			}
		case routineProcedure:
			b.procs[o.name] = append(b.procs[o.name], n)
		case routineTrigger:
			b.triggers[o.name] = append(b.triggers[o.name], n)
		}
	case objectRelation:
		read := b.addNode("")
		b.relation[o.oid] = read
		for range nodesPerRelation - 1 {
			b.addNode("")
		}
		row := b.addNode("")
		b.typ[o.rowType], b.typ[o.arrayType] = row, row
		b.types[o.name] = append(b.types[o.name], row)
		if o.zonedColumns != "" {
			b.declareZonedColumns(o, read, row)
		}
		if o.composite {
			return
		}
		if o.partitioned {
			b.partitionKey[o.oid] = b.addNode("")
			b.nodes[read].facts |= factPartitions
		}
		if o.indexes != "" {
			b.keyedTables = append(b.keyedTables, keyedTable{read, o.indexes})
		}
		names := b.relations
		if o.report {
			names = b.reports
		}
		names[o.name] = append(names[o.name], read)
		if o.why != aSequence {
			bucket := tableBucket(o.name)
			b.nodes[read].read = bucket
			for n := read + 1; n < read+nodesPerRelation; n++ {
				b.nodes[n].written = bucket
			}
		}
		if o.why != "" {
			b.addFacts(read, factPrimary, "relation "+o.name+": "+o.why)
		}
	case objectType:
		n := b.addNode("")
		b.typ[o.oid], b.typ[o.arrayType] = n, n
		b.types[o.name] = append(b.types[o.name], n)
	case objectOperator:
		if len(o.uses.functions) > 0 {
			b.operator[o.oid] = o.uses.functions[0]
		}
	default:
		// Objects of other kinds get their edges later, in connect, and need no registration here.
	}
}

// declareZonedColumns records the columns of one of zonedTypes. read and row are the nodes of the relation o and of its row type.
func (b *graphBuilder) declareZonedColumns(o *object, read, row int32) {
	b.nodes[read].facts |= factZonedRows
	b.nodes[row].facts |= factAnyZone // a cast to the row type may parse a string from a table
	if !ascii(o.zonedColumns) {       // a client may spell the name in another encoding
		b.nodes[read].facts |= factZonedColumn
	}
	for name := range strings.SplitSeq(strings.TrimSuffix(o.zonedColumns, "\x01"), "\x01") {
		b.zonedColumns[name] = true
	}
}

// nameFunction makes calls by the name of the function o lead to node n.
func (b *graphBuilder) nameFunction(o *object, n int32) {
	b.userFunctions[o.name] = append(b.userFunctions[o.name], n)
	if o.hasArguments {
		b.attributes[o.name] = append(b.attributes[o.name], n)
	}
}

// addFacts adds the facts f to node n. If they require the primary and the node has no explanation for that
// yet, why becomes its explanation.
func (b *graphBuilder) addFacts(n int32, f facts, why string) {
	b.nodes[n].facts |= f
	if f&factPrimary != 0 && b.nodes[n].about().why == "" {
		b.describe(n).why = why
	}
}

func (b *graphBuilder) addEdge(from, to int32) {
	if from != to {
		b.nodes[from].next = append(b.nodes[from].next, to)
	}
}

// connect adds the edges and facts that o contributes to the graph.
func (b *graphBuilder) connect(o *object) {
	switch o.kind {
	case objectFunction:
		b.connectFunction(o)
	case objectRelation:
		read := b.relation[o.oid]
		for n := read + 1; n < read+nodesPerRelation; n++ {
			b.addEdge(n, read)
		}
		if o.partitioned {
			b.addEdge(read+1, b.partitionKey[o.oid])
			b.addEdge(read+2, b.partitionKey[o.oid])
		}
		if o.why == aForeignTable { // the foreign-data wrapper may change the session
			for n := read; n < read+nodesPerRelation; n++ {
				b.nodes[n].facts |= factUnproven
			}
		}
	case objectPart:
		b.connectPart(o)
	case objectType:
		b.addUses(b.typ[o.oid], o.uses, "type "+o.name)
	case objectOperator:
		for _, f := range o.uses.functions {
			n := b.functionNode(f)
			if member := b.members[f]; member != nil && o.needsType {
				n = b.guard(member, o.operandTypes, o.name)
			}
			b.addEdge(b.operatorNode(o.name), n)
		}
	case objectCast, objectSupport:
		b.connectImplicit(o)
	case objectInheritance:
		b.connectInheritance(o)
	case objectKey:
		if n, ok := b.partitionKey[o.of]; ok {
			b.addUses(n, o.uses, "relation "+b.relationObjects[o.of].name)
		}
	case objectForeignKey:
		b.connectForeignKey(o)
	case objectSequence:
		b.anyCachingSequence = b.anyCachingSequence || o.caches
		sequence, ok := b.relation[o.of]
		if !ok {
			return
		}
		f := factNextval | factSideEffects | factPrimary
		if o.caches {
			f |= factCachedSequence
		}
		b.addFacts(sequence+1, f, aSequence)
		if table, ok := b.relation[o.to]; ok {
			b.addEdge(table+1, sequence+1)
		}
	case objectColumn:
		relation, ok := b.relation[o.of]
		typ, there := b.typ[o.to]
		if ok && there {
			b.addEdge(relation, typ)
			b.addEdge(b.typ[b.relationObjects[o.of].rowType], typ)
		}
	case objectDomainCheck:
		if n, ok := b.typ[o.to]; ok {
			b.addUses(n, o.uses, "a domain")
		}
	case objectMember, objectExtension:
	}
}

// connectImplicit connects a cast or an operator class support function. Both can run without being named in a
// statement, whenever one of their types is used.
func (b *graphBuilder) connectImplicit(o *object) {
	var member *object
	if len(o.uses.functions) > 0 {
		member = b.members[o.uses.functions[0]]
	}
	if member != nil && member.compiled && o.kind == objectSupport {
		// An index works only if its support functions depend on nothing but their arguments. PostgreSQL does not
		// check their volatility, and extensions often leave it undeclared.
		return
	}
	users := false
	for _, oid := range o.operandTypes {
		if n, ok := b.typ[oid]; ok {
			users = true
			b.addUses(n, o.uses, "a cast or comparison")
			if member != nil && o.kind == objectCast {
				return // the cast needs a value of its source type, so it does not affect its target type
			}
		}
	}
	if !users {
		b.addUses(b.implicitCalls, o.uses, "a cast or comparison")
	}
}

// operatorNode returns the node shared by all operators with the given name, creating it if necessary.
func (b *graphBuilder) operatorNode(name string) int32 {
	i, ok := slices.BinarySearchFunc(b.operators, name, func(o operator, name string) int { return strings.Compare(o.name, name) })
	if !ok {
		b.operators = slices.Insert(b.operators, i, operator{name, b.addNode("")})
	}
	return b.operators[i].node
}

// functionNode returns the node of the function with the given OID. If the catalog has no such function, it
// creates a node that stands for code that could not be analyzed.
func (b *graphBuilder) functionNode(oid uint32) int32 {
	if n, ok := b.builtins.byOID[oid]; ok {
		return n
	}
	if n, ok := b.function[oid]; ok {
		return n
	}
	n := b.addNode("")
	b.addFacts(n, factsUnknown, "an unknown function")
	b.function[oid] = n
	return n
}

func (b *graphBuilder) connectFunction(o *object) {
	n := b.function[o.oid]
	node, details := &b.nodes[n], b.describe(n)
	switch {
	case o.extension != "" && !o.analyzed:
		for _, oid := range o.results {
			if t, ok := b.typ[oid]; ok {
				b.addEdge(n, t)
			}
		}
		f := extensionFacts(o)
		node.facts |= f.facts | o.uses.facts&factsOfHost
		if f.setting != "" {
			details.settings = append(details.settings, f.setting)
			b.settings = append(b.settings, f.setting)
		}
		if f.table != "" {
			node.read = tableBucket(f.table)
		}
	case o.opaque:
		details.userDefined = true
		node.facts |= factsAnything
	default:
		details.userDefined = true
		if b.pathDependent[o] {
			node.facts |= factPathDependentTypes
		}
		b.addUses(n, o.uses, "function "+o.name)
	}
}

// connectPart connects a default, constraint, index, policy, trigger or rule to the commands on its relation
// that evaluate it.
func (b *graphBuilder) connectPart(o *object) {
	read, ok := b.relation[o.of]
	if !ok {
		return
	}
	relation := b.relationObjects[o.of]
	if o.policy && !relation.rowSecurity || o.view && relation.materialized {
		return
	}
	why := "relation " + relation.name
	n := b.addNode("")
	if o.why != "" {
		why += ": " + o.why
	}
	b.addUses(n, o.uses, why)
	if o.when&onRead != 0 {
		b.requirePrimaryForCalls(n, why)
	}
	for i := int32(0); i < nodesPerRelation; i++ {
		if o.when&(1<<i) != 0 {
			b.addEdge(read+i, n)
		}
	}
	if o.when == onRead && o.view { // a write to a view is a write to its underlying tables
		b.describe(read).view = true
		// The view may be based on pg_settings, in which case an UPDATE of it changes settings.
		if o.uses.facts&factPrimary != 0 {
			b.addFacts(read+2, changesSettings, why)
		}
		for _, oid := range o.uses.relations {
			if table, ok := b.relation[oid]; ok && table != read {
				for i := int32(1); i < nodesPerRelation; i++ {
					b.addEdge(read+i, table+i)
				}
			}
		}
	}
}

// requirePrimaryForCalls marks the volatile and server-dependent functions that node n calls directly as
// requiring the primary. n is an expression that is evaluated whenever its relation is read, such as the
// query of a view.
func (b *graphBuilder) requirePrimaryForCalls(n int32, why string) {
	for i, f := range b.nodes[n].next {
		function, volatile := b.at(f).about(), b.volatile[f] || b.builtins.volatile[f]
		if function.name == "" || !volatile && !(function.builtin && b.at(f).facts&factPrimary != 0) {
			continue
		}
		called := b.addNode(function.name)
		b.addFacts(called, factPrimary, why+": function "+function.name)
		if volatile {
			b.nodes[called].facts |= factSideEffects
		}
		b.nodes[called].next = []int32{f}
		b.nodes[n].next[i] = called
	}
}

// connectInheritance propagates commands on a parent table to its child. For a partition, it also adds the
// partition key, which is evaluated even if the partition is written to directly.
func (b *graphBuilder) connectInheritance(o *object) {
	parent, ok := b.relation[o.to]
	child, there := b.relation[o.of]
	if !ok || !there {
		return
	}
	for i := int32(0); i < nodesPerRelation; i++ {
		b.addEdge(parent+i, child+i)
	}
	for _, n := range []int32{parent, child} {
		if table := b.keyedTable(n); table != nil {
			table.indexes = ""
		}
	}
	key, divided := b.partitionKey[o.to]
	if !divided {
		return
	}
	b.addEdge(parent+2, child+1) // an UPDATE may move a row between partitions, as a DELETE and an INSERT
	b.addEdge(parent+2, child+3)
	b.addEdge(child+1, key)
	b.addEdge(child+2, key)
	if own, ok := b.partitionKey[o.of]; ok {
		b.addEdge(own, key)
	}
}

// connectForeignKey adds edges for the referential actions that a change of the referenced table causes in
// the referencing table.
func (b *graphBuilder) connectForeignKey(o *object) {
	parent, ok := b.relation[o.to]
	child, there := b.relation[o.of]
	if !ok || !there {
		return
	}
	b.addEdge(parent+4, child+4) // TRUNCATE succeeds only if it also truncates the referencing table
	for offset, action := range map[int32]byte{2: o.onUpdate, 3: o.onDelete} {
		switch action {
		case 'c':
			b.addEdge(parent+offset, child+offset)
		case 'd':
			b.addEdge(parent+offset, child+1)
			b.addEdge(parent+offset, child+2)
		case 'n':
			b.addEdge(parent+offset, child+2)
		}
	}
}

// addUses connects node n to the code that it runs. u is the result of analyzing that code. Its facts are
// added to n, along with edges to all objects that it refers to.
func (b *graphBuilder) addUses(n int32, u *uses, why string) {
	u, _ = b.spellings.respell(u, "")
	for _, read := range u.settingsRead {
		b.addSettingRead(n, read, why)
	}
	next, f := b.startNodes(u)
	for _, name := range u.calls {
		nodes, unseen := b.resolveCall(name)
		next = append(next, nodes...)
		if f |= unseen; unseen&factPrimary != 0 {
			why += ": function " + name
		}
	}
	for _, name := range u.names {
		if systemName(name) {
			f |= factPrimary
			why += ": " + name
			break
		}
	}
	b.addFacts(n, f|u.facts, why)
	if len(u.settings) > 0 {
		details := b.describe(n)
		details.settings = append(details.settings, u.settings...)
	}
	b.settings = append(b.settings, u.settings...)
	for _, to := range next {
		b.addEdge(n, to)
	}
	for _, oid := range u.functions {
		b.addEdge(n, b.functionNode(oid))
	}
	for _, oid := range u.operatorOIDs {
		if f, ok := b.operator[oid]; ok {
			b.addEdge(n, b.functionNode(f))
		}
	}
	for _, oid := range u.types {
		if t, ok := b.typ[oid]; ok {
			b.addEdge(n, t)
		}
	}
	for _, oid := range u.sequences {
		if s, ok := b.relation[oid]; ok {
			b.addEdge(n, s+1)
		} else {
			b.nodes[n].facts |= factAnySequence
		}
	}
	for _, oid := range u.relations {
		r, ok := b.relation[oid]
		if !ok {
			// The relation is not in the catalog. It may be a temporary view, for example.
			continue
		}
		b.addEdge(n, r)
		for i := int32(1); u.modifies && i < nodesPerRelation; i++ {
			b.addEdge(n, r+i)
		}
	}
}

// prune removes the edges that cannot affect a verdict, because they lead to no fact, table or user-defined
// function. It also computes the summary fields graph.anyAsks and graph.unknownNameFacts.
func (b *graphBuilder) prune() {
	var effective, lasting []int32
	for i := range b.nodes {
		n := &b.nodes[i]
		slices.Sort(n.next)
		n.next = slices.Compact(n.next)
		reached := n.facts // facts of the node and of the built-in functions that it calls
		for _, to := range n.next {
			if to < 0 {
				reached |= b.at(to).facts
			}
		}
		b.anyAsks = b.anyAsks || reached&factAsks != 0
		b.unknownNameFacts |= n.facts&factMovesMeaning | reached&factLocks
		if n.about().userDefined || reached != 0 || n.read >= 0 || n.written >= 0 {
			effective = append(effective, int32(i))
		}
		if reached&(factUnqueryable|factSurvivesReset) != 0 {
			lasting = append(lasting, int32(i))
		}
	}
	callers := reverse(b.nodes)
	for i, leads := range callers.leadingTo(lasting) {
		if n := &b.nodes[i]; leads && n.about().name == "" {
			b.unknownNameFacts |= factUnqueryable | factSurvivesReset
		}
	}
	matters := callers.leadingTo(effective)
	// A walk must also reach the types for which a guard waits. Keeping them can make further guards matter.
	for more := true; more; {
		more = false
		for guard, types := range b.guards {
			if matters[guard] && slices.ContainsFunc(types, func(t int32) bool { return !matters[t] }) {
				effective, more = append(effective, types...), true
			}
		}
		if more {
			matters = callers.leadingTo(effective)
		}
	}
	idle := func(n int32) bool { return n < 0 && b.at(n).facts == 0 || n >= 0 && !matters[n] }
	for i := range b.nodes {
		b.nodes[i].next = slices.DeleteFunc(b.nodes[i].next, idle)
	}
	for _, names := range []map[string][]int32{b.userFunctions, b.types, b.attributes} {
		for name, nodes := range names {
			names[name] = slices.DeleteFunc(nodes, idle)
		}
	}
	b.operators = slices.DeleteFunc(b.operators, func(o operator) bool { return idle(o.node) })
}

// incomingEdges lists the callers of all nodes in one slice. Those of node n are callers[first[n]:first[n+1]].
type incomingEdges struct{ first, callers []int32 }

// reverse returns the edges between the given nodes, without those to built-in functions.
func reverse(nodes []node) incomingEdges {
	edges := func(visit func(from, to int32)) {
		for from := range nodes {
			for _, to := range nodes[from].next {
				if to >= 0 {
					visit(int32(from), to)
				}
			}
		}
	}
	first := make([]int32, len(nodes)+1)
	edges(func(_, to int32) { first[to]++ })
	for n := range nodes {
		first[n+1] += first[n]
	}
	// Each element of first is now the end of its range, and moves to the start as the range is filled.
	callers := make([]int32, first[len(nodes)])
	edges(func(from, to int32) {
		first[to]--
		callers[first[to]] = from
	})
	return incomingEdges{first, callers}
}

// leadingTo reports, for each node of the graph, whether one of the given nodes is reachable from it.
func (e incomingEdges) leadingTo(nodes []int32) []bool {
	nodes = slices.Clone(nodes)
	leads := make([]bool, len(e.first)-1)
	for _, n := range nodes {
		leads[n] = true
	}
	for len(nodes) > 0 {
		n := nodes[len(nodes)-1]
		nodes = nodes[:len(nodes)-1]
		for _, caller := range e.callers[e.first[n]:e.first[n+1]] {
			if !leads[caller] {
				leads[caller] = true
				nodes = append(nodes, caller)
			}
		}
	}
	return leads
}
