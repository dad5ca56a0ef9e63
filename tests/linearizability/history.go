package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"math"

	"github.com/anishathalye/porcupine"
)

// An operation is one line of a history. No value is written twice, and a key that does not exist has the empty value.
type operation struct {
	Client int    `json:"client"`
	Host   string `json:"host"`
	// "get", "put" or "swap".
	Kind string `json:"kind"`
	Key  string `json:"key"`
	// What a put or a swap writes.
	Value string `json:"value"`
	// A swap writes only if the key has this value.
	Expected string `json:"expected"`
	// What a get or a swap found. A swap has written if this is Expected.
	Found string `json:"found"`
	// Both in microseconds. Without an answer there is no Return.
	Call   int64  `json:"call"`
	Return *int64 `json:"return"`
}

func read(from io.Reader) ([]operation, error) {
	var history []operation
	lines := bufio.NewScanner(from)
	for lines.Scan() {
		var one operation
		if err := json.Unmarshal(lines.Bytes(), &one); err != nil {
			return nil, fmt.Errorf("line %d: %w", len(history)+1, err)
		}
		if one.Kind != "get" && one.Kind != "put" && one.Kind != "swap" {
			return nil, fmt.Errorf("line %d: unknown kind %q", len(history)+1, one.Kind)
		}
		history = append(history, one)
	}
	return history, lines.Err()
}

// settle decides what became of the operations without an answer. Each of them would double the search.
//
// A write whose value was found has happened, at any time after its call. Any other can be left out: every operation
// that depends on a value reports it.
func settle(history []operation) []porcupine.Operation {
	found := map[string]bool{}
	for _, one := range history {
		if one.Return != nil {
			found[one.Found] = true
		}
	}
	var settled []porcupine.Operation
	for _, one := range history {
		end := int64(math.MaxInt64)
		switch {
		case one.Return != nil:
			end = *one.Return
		case one.Kind != "get" && found[one.Value]:
			one.Found = one.Expected
		default:
			continue
		}
		settled = append(settled, porcupine.Operation{ClientId: one.Client, Input: one, Call: one.Call, Return: end})
	}
	return settled
}
