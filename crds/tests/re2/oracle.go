// Command oracle reports how Go's regexp package reads patterns.
//
// It reads {"patterns": [...], "values": [...]} from standard input, each value as a list of bytes. For each pattern it
// writes null if the pattern is invalid, and otherwise whether it matches the whole of each value.
package main

import (
	"encoding/json"
	"log"
	"os"
	"regexp"
)

func main() {
	var input struct {
		Patterns []string
		Values   [][]byte
	}
	if err := json.NewDecoder(os.Stdin).Decode(&input); err != nil {
		log.Fatal(err)
	}
	results := make([][]bool, len(input.Patterns))
	for index, pattern := range input.Patterns {
		expression, err := regexp.Compile(pattern)
		if err != nil {
			continue
		}
		// If any match covers the whole value, so does the leftmost longest one.
		expression.Longest()
		for _, value := range input.Values {
			match := expression.FindIndex(value)
			results[index] = append(results[index], match != nil && match[0] == 0 && match[1] == len(value))
		}
	}
	if err := json.NewEncoder(os.Stdout).Encode(results); err != nil {
		log.Fatal(err)
	}
}
