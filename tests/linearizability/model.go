package main

import (
	"fmt"

	"github.com/anishathalye/porcupine"
)

// Each key is a register of its own.
var registers = porcupine.Model{
	Partition: byKey,
	Init:      func() any { return "" },
	Step: func(state, input, _ any) (bool, any) {
		return step(state.(string), input.(operation))
	},
	DescribeOperation: func(input, _ any) string {
		one := input.(operation)
		return fmt.Sprintf("%s: %s %s %q if %q, found %q", one.Host, one.Kind, one.Key, one.Value, one.Expected, one.Found)
	},
}

// step says whether a register with this value can have given the answer, and what it holds then.
func step(value string, one operation) (bool, string) {
	switch {
	case one.Kind == "put":
		return true, one.Value
	case one.Kind == "swap" && value == one.Expected:
		return one.Found == value, one.Value
	default:
		return one.Found == value, value
	}
}

func byKey(history []porcupine.Operation) [][]porcupine.Operation {
	places := map[string]int{}
	var parts [][]porcupine.Operation
	for _, one := range history {
		key := one.Input.(operation).Key
		if _, known := places[key]; !known {
			places[key] = len(parts)
			parts = append(parts, nil)
		}
		parts[places[key]] = append(parts[places[key]], one)
	}
	return parts
}
