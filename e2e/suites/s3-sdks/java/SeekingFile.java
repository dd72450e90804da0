import java.io.IOException;
import org.apache.iceberg.io.InputFile;
import org.apache.iceberg.io.SeekableInputStream;

/** Hides that S3FileIO's streams can read closed ranges, so that Parquet reads each column by seeking to it. */
record SeekingFile(InputFile file) implements InputFile {
    public long getLength() {
        return file.getLength();
    }

    public String location() {
        return file.location();
    }

    public boolean exists() {
        return file.exists();
    }

    public SeekableInputStream newStream() {
        var stream = file.newStream();
        return new SeekableInputStream() {
            public long getPos() throws IOException {
                return stream.getPos();
            }

            public void seek(long position) throws IOException {
                stream.seek(position);
            }

            public int read() throws IOException {
                return stream.read();
            }

            public int read(byte[] buffer, int offset, int length) throws IOException {
                return stream.read(buffer, offset, length);
            }

            public void close() throws IOException {
                stream.close();
            }
        };
    }
}
