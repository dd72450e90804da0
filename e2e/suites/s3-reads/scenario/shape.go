package scenario

import "fmt"

// Extent says how a request selects bytes.
type Extent string

const (
	Whole         Extent = "whole"
	Closed        Extent = "closed"
	Open          Extent = "open"
	Suffix        Extent = "suffix"
	Unsatisfiable Extent = "unsatisfiable"
	// Ignored is a Range that S3 ignores: a backward one, or several.
	Ignored Extent = "ignored"
	Part    Extent = "part"
)

// Shape is the form of a request.
type Shape struct {
	Head   bool
	Extent Extent
	// Range is the value of the header.
	Range      string
	PartNumber int
	// Condition is the name of a conditional header.
	Condition string
	// OldCondition makes the condition refer to the first version, and OldVersion the version ID. Otherwise they refer
	// to the latest.
	OldCondition, OldVersion bool
	Unquoted                 bool
	ByVersion                bool

	SignsRange, SignsCondition, Presigned bool
	AppendMD5, ChecksumMode, AcceptsGzip  bool
	// OverridesType adds response-content-type to the query.
	OverridesType bool
	// LikeGo adds x-id to the query and signs Accept-Encoding, as the SDK for Go does.
	LikeGo bool
}

// Class returns a coarse description, by which failures are grouped.
func (s Shape) Class() string {
	if s.Head {
		return "head"
	}
	return string(s.Extent) + when(s.AppendMD5, "+md5")
}

func (s Shape) String() string {
	method := "GET"
	if s.Head {
		method = "HEAD"
	}
	return words(method, s.Range, when(s.SignsRange, "(signed)"), when(s.Extent == Part, fmt.Sprint("part=", s.PartNumber)),
		s.Condition, when(s.OldCondition, "(first version)"), when(s.Unquoted, "(unquoted)"), when(s.SignsCondition, "(signed)"),
		when(s.ByVersion, "versionId"), when(s.OldVersion, "(first version)"), when(s.Presigned, "presigned"),
		when(s.AppendMD5, "append-md5"), when(s.ChecksumMode, "checksum-mode"), when(s.AcceptsGzip, "accept-gzip"),
		when(s.OverridesType, "response-content-type"), when(s.LikeGo, "x-id"))
}
