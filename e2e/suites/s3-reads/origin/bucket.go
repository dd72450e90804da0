package origin

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"
)

// BucketConfig describes a bucket. The zero value is an unversioned bucket on AWS, in the origin's region.
type BucketConfig struct {
	Dialect   Dialect `json:"dialect"`
	Region    string  `json:"region"`
	Versioned bool    `json:"versioned"`
	// PublicPrefix starts the keys of the objects that anyone may read, unless it is empty.
	PublicPrefix string `json:"publicPrefix"`
}

type bucket struct {
	BucketConfig
	name string

	mutex   sync.Mutex
	current map[string]*Object
	// versions has every version in a versioned bucket, by key and ID.
	versions map[string]map[string]*Object
}

// AddBucket adds an empty bucket, which replaces any other of that name.
func (o *Origin) AddBucket(name string, config BucketConfig) {
	config.Region = cmp.Or(config.Region, o.config.Region)
	config.Dialect = cmp.Or(config.Dialect, AWS)
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.buckets[name] = &bucket{
		BucketConfig: config,
		name:         name,
		current:      map[string]*Object{},
		versions:     map[string]map[string]*Object{},
	}
}

// Put stores an object at /BUCKET/KEY. In a versioned bucket, it gives the object a version ID if it has none.
func (o *Origin) Put(path string, object *Object) error {
	b, key, err := o.resolve(path)
	if err == nil {
		b.putIf(key, object, func(*Object) *Answer { return nil })
	}
	return err
}

// Find returns the object at /BUCKET/KEY, or nil.
func (o *Origin) Find(path string) *Object {
	if b, key, err := o.resolve(path); err == nil {
		return b.find(key, "")
	}
	return nil
}

// Delete deletes the object at /BUCKET/KEY. Its versions stay readable by their IDs.
func (o *Origin) Delete(path string) error {
	b, key, err := o.resolve(path)
	if err == nil {
		b.delete(key)
	}
	return err
}

// Purge deletes the object at /BUCKET/KEY with all its versions.
func (o *Origin) Purge(path string) {
	if b, key, err := o.resolve(path); err == nil {
		b.mutex.Lock()
		defer b.mutex.Unlock()
		delete(b.current, key)
		delete(b.versions, key)
	}
}

// DeleteOlder deletes a bucket's objects that were written before a time.
func (o *Origin) DeleteOlder(name string, before time.Time) {
	if b, _, err := o.resolve(name); err == nil {
		b.mutex.Lock()
		defer b.mutex.Unlock()
		// Modified has whole seconds.
		maps.DeleteFunc(b.current, func(_ string, object *Object) bool { return object.Modified.Add(time.Second).Before(before) })
	}
}

func (o *Origin) resolve(path string) (*bucket, string, error) {
	name, key, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	o.mutex.Lock()
	defer o.mutex.Unlock()
	if b := o.buckets[name]; b != nil {
		return b, key, nil
	}
	return nil, "", fmt.Errorf("there is no bucket %q", name)
}

// find returns a version of an object, by default the current one, or nil.
func (b *bucket) find(key, versionID string) *Object {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	if versionID == "" || versionID == "null" && !b.Versioned {
		return b.current[key]
	}
	return b.versions[key][versionID]
}

// putIf stores an object, unless the check of the current one returns a rejection.
func (b *bucket) putIf(key string, object *Object, check func(current *Object) *Answer) *Answer {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	if rejection := check(b.current[key]); rejection != nil {
		return rejection
	}
	if b.Versioned {
		if object.VersionID == "" {
			object.VersionID = rand.Text()
		}
		if b.versions[key] == nil {
			b.versions[key] = map[string]*Object{}
		}
		b.versions[key][object.VersionID] = object
	}
	b.current[key] = object
	return nil
}

func (b *bucket) delete(key string) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	delete(b.current, key)
}
