// Made by `tidemark statements check --types`. Change the statements, and run that again.

export type Api = {
  rooms: {
    kind: "read";
    args: Record<string, never>;
    row: {
      name: string;
      latest: string | null;
    };
  };
  messages: {
    kind: "read";
    args: {
      room: string;
    };
    row: {
      nonce: string;
      author: string;
      text: string;
      region: string;
      sent: number;
    };
  };
  send: {
    kind: "write";
    args: {
      nonce: string;
      room: string;
      text: string;
      region: string;
    };
    row: Record<string, never>;
  };
};
