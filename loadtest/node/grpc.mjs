// A length-prefixed gRPC message of zeros.
export function grpcMessage(size) {
  const message = Buffer.alloc(5 + size);
  message.writeUInt32BE(size, 1);
  return message;
}
