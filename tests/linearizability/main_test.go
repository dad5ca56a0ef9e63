package main

import (
	"strings"
	"testing"

	"github.com/anishathalye/porcupine"
)

func TestVerdicts(t *testing.T) {
	for _, one := range []struct {
		name    string
		verdict porcupine.CheckResult
		history string
	}{
		{"a read during a write may find either value", porcupine.Ok, `
			{"kind":"put","key":"k","value":"1","call":0,"return":9}
			{"kind":"get","key":"k","found":"","call":1,"return":2}
			{"kind":"get","key":"k","found":"1","call":3,"return":4}
			{"kind":"get","key":"other","found":"","call":10,"return":11}`},
		{"a write without an answer may happen late, or never", porcupine.Ok, `
			{"kind":"put","key":"k","value":"never","call":0}
			{"kind":"swap","key":"k","expected":"","value":"late","call":1}
			{"kind":"get","key":"k","found":"","call":2,"return":3}
			{"kind":"swap","key":"k","expected":"","value":"refused","found":"late","call":4,"return":5}
			{"kind":"get","key":"k","found":"late","call":6,"return":7}`},
		{"a lost write", porcupine.Illegal, `
			{"kind":"put","key":"k","value":"1","call":0,"return":1}
			{"kind":"get","key":"k","found":"","call":2,"return":3}`},
		{"a write without an answer that was read, and is lost", porcupine.Illegal, `
			{"kind":"put","key":"k","value":"1","call":0}
			{"kind":"get","key":"k","found":"1","call":2,"return":3}
			{"kind":"get","key":"k","found":"","call":4,"return":5}`},
		{"a stale read", porcupine.Illegal, `
			{"host":"a1","kind":"put","key":"k","value":"1","call":0,"return":1}
			{"host":"a1","kind":"put","key":"k","value":"2","call":2,"return":3}
			{"host":"b1","kind":"get","key":"k","found":"1","call":4,"return":5}
			{"host":"b1","kind":"get","key":"k","found":"2","call":6,"return":7}`},
		{"a split cluster, in which each part takes a swap of the same value", porcupine.Illegal, `
			{"host":"a1","kind":"put","key":"k","value":"1","call":0,"return":1}
			{"host":"a1","kind":"swap","key":"k","expected":"1","value":"a","found":"1","call":2,"return":5}
			{"host":"b1","kind":"swap","key":"k","expected":"1","value":"b","found":"1","call":3,"return":4}`},
	} {
		history, err := read(strings.NewReader(strings.TrimSpace(one.history)))
		if err != nil {
			t.Fatal(one.name, err)
		}
		if verdict, _ := check(history); verdict != one.verdict {
			t.Errorf("%s: %s", one.name, verdict)
		}
	}
}

func TestALineThatIsNoOperationIsAnError(t *testing.T) {
	for _, line := range []string{`{"kind":"delete"}`, `{"kind":"put"`} {
		if _, err := read(strings.NewReader(line)); err == nil {
			t.Error(line)
		}
	}
}
