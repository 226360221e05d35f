/** Types and sizes that the map shares with its layout code, which runs in a web worker. */

export const CARD = { width: 176, height: 60 };
export const ARROW = 8;
export const LABEL = { width: 62, height: 20 };

export interface Point {
  x: number;
  y: number;
}

/** A rectangle, positioned by its upper left corner. */
export type Box = Point & Size;

export interface Size {
  width: number;
  height: number;
}

export interface Shape {
  cards: [id: string, group: string][];
  edges: [id: string, source: string, target: string][];
  isUpright: boolean;
}

export interface Route {
  path: string;
  label: Point;
}

export interface Layout {
  width: number;
  height: number;
  /** Whether cards have space for an icon, and arrows for a text label. */
  isLarge: boolean;
  cards: Map<string, Box>;
  groups: Map<string, Box>;
  routes: Map<string, Route>;
}
