package origin

import (
	"net/http"
	"slices"
	"strings"
)

// Rights are what a policy allows a key. The zero value allows everything.
type Rights struct {
	// Prefixes start the keys of the objects that may be read, written and listed, unless it is nil.
	Prefixes []string
	// Excluded is a part of the keys that may not be used, unless it is empty.
	Excluded string
	// HidesLabels stands for a policy without s3:GetObjectTagging and s3:GetObjectLegalHold.
	HidesLabels bool
}

var anonymousRights = Rights{Prefixes: []string{}, HidesLabels: true}

func (r Rights) cover(key string) bool {
	if r.Excluded != "" && strings.Contains(key, r.Excluded) {
		return false
	}
	return r.Prefixes == nil || slices.ContainsFunc(r.Prefixes, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
}

// checkRights returns the rejection of an authenticated or anonymous request, or nil.
func checkRights(c *call) *Answer {
	var isAllowed bool
	switch query := c.URL.Query(); {
	case c.key == "" && query.Has("delete"):
		// Each object is checked on its own.
		isAllowed = c.signature.keyID != ""
	case c.key == "":
		isAllowed = c.rights.cover(query.Get("prefix"))
	case c.Method == http.MethodGet || c.Method == http.MethodHead:
		isAllowed = c.mayRead(c.key)
	default:
		isAllowed = c.rights.cover(c.key)
	}
	if isAllowed {
		return nil
	}
	rejection := failure(http.StatusForbidden, "AccessDenied")
	if c.bucket != nil && c.key == "" {
		rejection.with("X-Amz-Bucket-Region", c.bucket.Region)
	}
	return rejection
}

func (c *call) mayRead(key string) bool {
	return c.rights.cover(key) || c.bucket != nil && c.bucket.PublicPrefix != "" && strings.HasPrefix(key, c.bucket.PublicPrefix)
}
