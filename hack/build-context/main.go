// Command build-context checks that .dockerignore keeps every file that the build in the Dockerfile reads.
//
// It runs in the repository root, and reads the output of `cargo clippy --message-format=json` from standard input.
package main

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"

	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"
)

func main() {
	log.SetFlags(0)
	matcher, err := readDockerignore()
	if err != nil {
		log.Fatal(err)
	}
	inputs, err := buildInputs(os.Stdin)
	if err != nil {
		log.Fatal(err)
	}
	slices.Sort(inputs)
	inputs = slices.Compact(inputs)
	complete := true
	for _, file := range inputs {
		ignored, err := matcher.MatchesOrParentMatches(file)
		if err != nil {
			log.Fatal(err)
		}
		if ignored || !filepath.IsLocal(file) {
			log.Printf("%s is not in Docker's build context", file)
			complete = false
		}
	}
	if !complete {
		log.Fatal("`docker build .` needs these files; move them, or change .dockerignore")
	}
	fmt.Printf("Docker's build context has all %d inputs of the build\n", len(inputs))
}

func readDockerignore() (*patternmatcher.PatternMatcher, error) {
	file, err := os.Open(".dockerignore")
	if err != nil {
		return nil, err
	}
	defer file.Close()
	patterns, err := ignorefile.ReadAll(file)
	if err != nil {
		return nil, err
	}
	return patternmatcher.New(patterns)
}
