package main

import "github.com/anishathalye/porcupine"

// A group has the keys that are used together in transactions. Each group can be checked separately,
// because linearizability is local.
const keys = 3

// cell is the state of a key. The value is empty without a key, and the revision is 0 if it is unknown.
type cell struct {
	value    string
	revision int64
}

type state [keys]cell

// operation is an operation of a transaction.
type operation struct {
	Kind  string `json:"kind"` // get, put, delete
	Key   int    `json:"key"`
	Value string `json:"value"`
}

// result is the result of an operation: the value and its revision for a get, and whether the key
// existed for a delete.
type result struct {
	Value    string `json:"value"`
	Revision int64  `json:"revision"`
	Deleted  bool   `json:"deleted"`
}

// call is a request of a client. A single put, get or delete is a transaction of one operation.
type call struct {
	Group  string `json:"group"`
	Client int    `json:"client"`
	Kind   string `json:"kind"`
	Called int64  `json:"called"`
	// Returned is 0 if the outcome is unknown.
	Returned int64 `json:"returned"`
	// Compares has the expected value of each key. An empty one means that there is no key.
	Compares  []operation `json:"compares"`
	Then      []operation `json:"then"`
	Otherwise []operation `json:"otherwise"`
	Succeeded bool        `json:"succeeded"`
	Results   []result    `json:"results"`
	// Revision is that of the answer. If the call Changed something, it created this revision.
	Revision int64 `json:"revision"`
	Changed  bool  `json:"changed"`
}

func (c *call) isKnown() bool { return c.Returned != 0 }

// step returns whether the call can have its answer in this state, and the state after it.
func step(before state, c *call) (bool, state) {
	succeeded := true
	for _, compare := range c.Compares {
		succeeded = succeeded && before[compare.Key].value == compare.Value
	}
	if c.isKnown() && succeeded != c.Succeeded {
		return false, before
	}
	operations := c.Then
	if !succeeded {
		operations = c.Otherwise
	}
	if c.isKnown() && c.Changed {
		for _, each := range before {
			if each.revision >= c.Revision {
				return false, before
			}
		}
	}
	after := before
	for i, operation := range operations {
		held := &after[operation.Key]
		switch operation.Kind {
		case "put":
			*held = cell{operation.Value, 0}
			if c.isKnown() {
				held.revision = c.Revision
			}
		case "delete":
			if c.isKnown() && c.Results[i].Deleted != (held.value != "") {
				return false, before
			}
			*held = cell{}
		case "get":
			if !c.isKnown() {
				continue
			}
			told := c.Results[i]
			if told.Value != held.value {
				return false, before
			}
			if held.value != "" && held.revision != 0 && held.revision != told.Revision {
				return false, before
			}
			held.revision = told.Revision
		}
	}
	return true, after
}

var model = porcupine.Model{
	Init: func() interface{} { return state{} },
	Step: func(before, input, output interface{}) (bool, interface{}) {
		return step(before.(state), input.(*call))
	},
	DescribeOperation: func(input, output interface{}) string { return input.(*call).describe() },
}
