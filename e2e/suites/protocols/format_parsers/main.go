// Command format_parsers reads the rendered files in a directory, and prints the results as JSON.
package main

import (
	"encoding/base64"
	"encoding/json"
	"encoding/xml"
	"log"
	"net/url"
	"os"
	"path/filepath"

	yaml2 "go.yaml.in/yaml/v2"
	yaml3 "go.yaml.in/yaml/v3"
)

func main() {
	var document struct {
		Items []struct {
			Text      string `xml:",chardata"`
			Attribute string `xml:"value,attr"`
			URL       string `xml:"url,attr"`
			Path      string `xml:"path,attr"`
			Base64    string `xml:"base64,attr"`
		} `xml:"item"`
	}
	check(xml.Unmarshal(read("strings.xml"), &document))
	var strings [][]string
	for _, item := range document.Items {
		decoded := string(must(base64.StdEncoding.DecodeString(item.Base64)))
		strings = append(strings, []string{
			item.Text, item.Attribute, must(url.QueryUnescape(item.URL)), must(url.PathUnescape(item.Path)), decoded,
		})
	}
	documents := []any{parse(json.Unmarshal, "tojson")}
	for _, name := range os.Args[2:] {
		documents = append(documents, parse(yaml2.Unmarshal, name), parse(yaml3.Unmarshal, name))
	}
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{"strings": strings, "documents": documents}))
}

func parse(unmarshal func([]byte, any) error, name string) any {
	var value any
	check(unmarshal(read(name), &value))
	return withStringKeys(value)
}

// withStringKeys converts maps for the JSON encoder, and panics if a key was not read as a string.
func withStringKeys(value any) any {
	switch value := value.(type) {
	case map[any]any:
		converted := map[string]any{}
		for key, item := range value {
			converted[key.(string)] = withStringKeys(item)
		}
		return converted
	case []any:
		for index, item := range value {
			value[index] = withStringKeys(item)
		}
	}
	return value
}

func read(name string) []byte {
	return must(os.ReadFile(filepath.Join(os.Args[1], name)))
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
